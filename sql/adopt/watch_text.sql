-- watch_text: notes the sender for each kind of breaking statement in a query, or in the context of
-- a function.
create function {function}(caller text) returns void language plpgsql
set search_path = pg_catalog, pg_temp set plan_cache_mode = force_generic_plan set jit = off
set standard_conforming_strings = on
as $body$
declare
  sender constant bigint := {sender};
  -- The analysis costs more than an insert, so each session keeps the hashes of its latest texts,
  -- without their values. They are other hashes in each watch, and for each role.
  analysed constant text := current_setting('inboxd.watched_texts', true);
  hash text;
  sent record;
begin
  -- A context lacks the text of a loop, which has a cursor.
  if caller <> current_query() then
    select caller || coalesce(string_agg(e'\n;' || statement, ''), '') into caller from pg_cursors
    where name <> '';
  end if;
  hash := hashtextextended(
    regexp_replace(caller, {COMMENTS_AND_LITERALS} || '|\m\d+\M', '?', 'g'),
    sender << 32 | {inserts}::regclass::bigint
  );
  if strpos(analysed, hash) > 0 then
    return;
  end if;

  -- Look up the text of a prepared statement or an SQL function, as sql/partitions/check_ctid.sql
  -- does.
  for sent in
    select text collate "default"
    from (
      -- A context also lacks the `into` of PL/pgSQL's statements.
      select regexp_replace(caller, '\nPL/pgSQL(?![^\n]*RETURN QUERY)[^\n]*', ' into;', 'g')
      union all
      select statement from pg_prepared_statements
      where caller ~* '\mexecute\M' and from_sql
        and caller ~* ('\mexecute\s+"?' || regexp_replace(name, '\W', '.', 'g') || '\M')
      union all
      select coalesce(pg_get_function_sqlbody(oid), prosrc) from pg_proc
      where caller <> current_query()
        and proname = any (regexp_split_to_array(left(caller, 4000), '[^[:alnum:]_]+')::name[])
        and prolang = (select oid from pg_language where lanname = 'sql')
    ) as source (text)
    where text ~* {SUSPECT}
  loop
    perform setval(format('%I.inboxd_watch_%s', {schema}, kind), sender)
    from ({breaking_kinds}) as breaking;
  end loop;
  perform set_config('inboxd.watched_texts', left(concat(hash, analysed), 2000), false);
end
$body$
