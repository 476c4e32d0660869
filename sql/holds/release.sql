-- release: marks a partition's saved rows as released, which makes its trigger stop saving. The
-- table may have been renamed, or its partition may be gone.
do $body$
declare
  saved regclass;
begin
  for saved in
    select oid from pg_class
    where pg_get_userbyid(relowner) = current_user and (
      oid in ({linked})
      or oid = to_regclass({table_name}) and obj_description(oid, 'pg_class') ~ '"is_released"'
    )
  loop
    execute format('comment on table %s is %L', saved, {released});
  end loop;
end $body$
