-- release: marks a partition's saved rows as released, which makes its trigger stop saving. The
-- trigger finds a table that was renamed, and the name finds one whose partition is gone.
do $body$
declare
  saved regclass;
begin
  for saved in
    select oid from pg_class
    where pg_get_userbyid(relowner) = current_user and oid in (
      select refobjid from pg_trigger
      join pg_depend on classid = 'pg_trigger'::regclass and objid = pg_trigger.oid
      where tgrelid = to_regclass({partition_name}) and tgname = 'inboxd_hold'
        and refclassid = 'pg_class'::regclass and deptype = 'n'
      union
      select oid from to_regclass({table_name}) as oid
      where starts_with(obj_description(oid, 'pg_class'), 'Managed by inboxd')
    )
  loop
    execute format('comment on table %s is %L', saved, {released});
  end loop;
end $body$
