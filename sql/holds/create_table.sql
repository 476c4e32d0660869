-- create_table: creates the table for the rows that leave a held partition, unless an earlier hold
-- or another session has done so.
do $body$ begin
  if not exists (
    select from pg_class join pg_attribute on attrelid = oid and attname = 'saved_row'
    where oid = to_regclass({table_name}) and pg_get_userbyid(relowner) = current_user
  ) then
    create table {table} (
      saved_at  timestamptz not null default now(),
      saved_row json not null
    ) with (vacuum_truncate = false, toast.vacuum_truncate = false);
  end if;
  comment on table {table} is {comment};
end $body$
