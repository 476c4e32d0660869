-- watch_statement: counts the statements on a table, and passes on those that may break. The watch
-- stores everything in sequences, because they need no commit, never make one consumer wait for
-- another, and work in prepared transactions.
--
-- Consumers pay for every expression here. A `set search_path` clause would cost as much as three
-- of them, so each name is qualified instead.
create function {function}() returns trigger language plpgsql security definer as $body$
declare
  -- The time of this query, in microseconds. Its first 12 digits change every 65 ms.
  sent_at constant pg_catalog.text :=
    pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.statement_timestamp()), 'hex');
  -- The time and the hash of the last query that this session has counted. It is never null, so
  -- that `and` below stops early.
  counted constant pg_catalog.text :=
    coalesce(pg_catalog.current_setting(pg_catalog.textcat('inboxd.watched_', tg_op), true), '');
  context pg_catalog.text;
  counter pg_catalog.regclass;
begin
  -- After its first line, the context has the statements of the calling functions.
  get diagnostics context = pg_context;

  -- Within those 65 ms, pass over a further statement of that query, a repetition of its text, and
  -- a single statement that is harmless.
  if pg_catalog.strpos(context, e'\n') operator(pg_catalog.=) 0
    and pg_catalog.starts_with(counted, pg_catalog.left(sent_at, 12))
    and (
      pg_catalog.starts_with(counted, sent_at)
      or pg_catalog.substr(counted, 17)
        operator(pg_catalog.=) pg_catalog.hashtext(pg_catalog.current_query())::pg_catalog.text
      or pg_catalog.textnlike(pg_catalog.current_query(), '%;_%') and {is_harmless}
    )
  then
    return null;
  elsif {is_off} then
    return null;
  end if;

  -- `nextval` would change the consumer's lastval(). Without it, concurrent counts can be lost.
  counter := case
    when tg_op operator(pg_catalog.=) 'INSERT' then {inserts}::pg_catalog.regclass
    when tg_op operator(pg_catalog.=) 'UPDATE' then {updates}::pg_catalog.regclass
    else {others}::pg_catalog.regclass
  end;
  perform pg_catalog.setval(
    counter, coalesce(pg_catalog.pg_sequence_last_value(counter), 0) operator(pg_catalog.+) 1
  );

  if pg_catalog.strpos(context, e'\n') operator(pg_catalog.>) 0 then
    perform {watch_text}(pg_catalog.substr(context, pg_catalog.strpos(context, e'\n')));
  else
    perform {watch_text}(pg_catalog.current_query()) where not {is_harmless};
    perform pg_catalog.set_config(
      pg_catalog.textcat('inboxd.watched_', tg_op),
      pg_catalog.textcat(sent_at, pg_catalog.hashtext(pg_catalog.current_query())::pg_catalog.text),
      false
    );
  end if;
  return null;
exception when others then
  return null;  -- the watch must never make a consumer's statement fail
end
$body$
