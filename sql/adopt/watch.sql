-- watch: counts the statements on a table, and notes the role that last sent each kind of statement
-- which an adoption would break. It stores nothing else. Sequences serve for that, because they
-- need no commit, never make one consumer wait for another, and work in prepared transactions.
create or replace function {function}() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp as $body$
declare
  prefix constant text := quote_ident({schema}) || '.inboxd_watch_';
  counter constant text := prefix || case tg_op when 'INSERT' then 'inserts' else 'others' end;
  caller text;
begin
  if current_setting('application_name') = 'inboxd' then
    return null;
  end if;
  -- `nextval` would change the consumer's lastval(). Without it, the counts are approximate.
  perform setval(counter, coalesce(pg_sequence_last_value(counter), 0) + 1);

  -- After its first line, the context has the statements of the calling functions. It lacks the
  -- text of a loop, a prepared statement or an SQL function, so those are looked up, as in
  -- sql/partitions/check_ctid.sql.
  get diagnostics caller = pg_context;
  caller := coalesce(substring(caller from e'\n(.*)'), current_query());
  perform setval(prefix || breaking.kind, (
    select oid::bigint from pg_roles
    where rolname = coalesce(nullif(current_setting('role'), 'none'), session_user)
  ))
  from (
    select text from (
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
        -- The planner evaluates this in any case, which would take long for a large statement.
        and proname = any (regexp_split_to_array(left(caller, 4000), '[^[:alnum:]_]+')::name[])
        and prolang = (select oid from pg_language where lanname = 'sql')
    ) as source (text)
    where text ~* '\mctid\M|\mconflict\s*(\(|on\M|/\*|--)'
    offset 0  -- most statements end here, before the costly patterns
  ) as sent
  cross join lateral ({breaking_kinds}) as breaking;
  return null;
exception when others then
  return null;  -- the watch must never make a consumer's statement fail
end
$body$
