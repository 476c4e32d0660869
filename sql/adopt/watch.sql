-- watch: counts the statements on a table, and notes the role that last sent each kind of statement
-- which an adoption would break. It stores nothing else. Sequences serve for that, because they
-- need no commit, never make one consumer wait for another, and work in prepared transactions.
create or replace function {function}() returns trigger
language plpgsql security definer
set search_path = pg_catalog, pg_temp set plan_cache_mode = force_generic_plan set jit = off
as $body$
declare
  prefix constant text := quote_ident({schema}) || '.inboxd_watch_';
  counter constant text := prefix || case tg_op when 'INSERT' then 'inserts' else 'others' end;
  sender bigint;
  caller text;
  sent   record;
  stays  boolean;
begin
  sender := quote_ident(coalesce(nullif(current_setting('role'), 'none'), session_user))::regrole;

  -- A row trigger that returned null would skip the consumer's update, so always return `new`.
  if current_setting('application_name') = 'inboxd' then
    return new;
  elsif tg_name = 'inboxd_watch_key_update' then
    perform setval(prefix || 'key_update', sender);
    return new;
  elsif tg_name = 'inboxd_watch_partition_move' then
    execute format('select %s from (select ($1).*) as updated',
      pg_get_partition_constraintdef(tg_relid)) into stays using new;
    perform setval(prefix || 'partition_move', sender) where not stays;
    return new;
  end if;

  -- `nextval` would change the consumer's lastval(). Without it, the counts are approximate.
  perform setval(counter, coalesce(pg_sequence_last_value(counter), 0) + 1);

  -- After its first line, the context has the statements of the calling functions. It lacks the
  -- text of a loop, a prepared statement or an SQL function, so those are looked up, as in
  -- sql/partitions/check_ctid.sql.
  get diagnostics caller = pg_context;
  caller := coalesce(substring(caller from e'\n(.*)'), current_query());
  for sent in
    select text collate "default",
      exists (select from pg_prepared_statements where statement = text) as has_fixed_result
    from (
      select caller
      union all
      select statement from pg_cursors where caller is distinct from current_query()
      union all
      select statement from pg_prepared_statements
      where from_sql
        and caller ~* ('\mexecute\s+"?' || regexp_replace(name, '\W', '.', 'g') || '\M')
      union all
      select coalesce(pg_get_function_sqlbody(oid), prosrc) from pg_proc
      where caller is distinct from current_query()
        and proname = any (regexp_split_to_array(left(caller, 4000), '[^[:alnum:]_]+')::name[])
        and prolang = (select oid from pg_language where lanname = 'sql')
    ) as source (text)
    where text ~* {SUSPECT}
  loop
    perform setval(prefix || kind, sender) from ({breaking_kinds}) as breaking;
  end loop;
  return new;
exception when others then
  return new;  -- the watch must never make a consumer's statement fail
end
$body$
