-- drop_guard: drops the functions, the sequence and the filters that an undo has left without an
-- inbox. It finds them by the table's name in the guard's state, so it also works after a kill.
do $body$
declare
  guard  record;
  unused text;
begin
  for guard in
    select pronamespace, left(proname, -length('_guard')) as prefix from pg_proc
    where proname ~ '_guard$' and pg_has_role(proowner, 'usage')
      and not exists (select from pg_trigger where tgfoid = pg_proc.oid)
      and strpos(obj_description(oid, 'pg_proc'), '"signature":' || rtrim({name}, '"') || ' (') > 0
  loop
    for unused in
      select format('%s if exists %s', case relkind when 'S' then 'sequence' else 'table' end,
        oid::regclass)
      from pg_class
      where relnamespace = guard.pronamespace and starts_with(relname, guard.prefix)
        and substr(relname, length(guard.prefix) + 1) ~ '^_(latest|filter(_[0-9]+)?)$'
        and starts_with(obj_description(oid, 'pg_class'), 'Managed by inboxd')
      union all
      select 'function ' || oid::regprocedure from pg_proc
      where pronamespace = guard.pronamespace and pronargs = 0
        and starts_with(proname, guard.prefix) and substr(proname, length(guard.prefix) + 1)
          in ('_guard', '_day', '_keep_key', '_note_change', '_check_ctid')
    loop
      execute 'drop ' || unused;
    end loop;
  end loop;
end
$body$
