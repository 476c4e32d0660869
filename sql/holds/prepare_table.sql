-- prepare_table: creates the table for the rows that leave a held partition, unless an earlier hold
-- or another session has done so. It takes no lock for which a reader or a consumer waits.
do $body$ begin
  if to_regclass({table_name}) is null then
    create table {table} (
      saved_at  timestamptz not null default now(),
      saved_row json not null
    ) with (vacuum_truncate = false, toast.vacuum_truncate = false);
    if {has_row_security} then
      alter table {table} enable row level security;
    end if;
  -- The table that a partition saves to may have lost its comment. Any other needs ours.
  elsif not exists (
    select from pg_class
    where oid = to_regclass({table_name}) and pg_get_userbyid(relowner) = current_user
      and (starts_with(obj_description(oid, 'pg_class'), 'Managed by inboxd') or oid in ({linked}))
  ) then
    raise '% exists already, and does not belong to this partition', to_regclass({table_name})
      using hint = 'Rename that table, and then place the hold again';
  end if;
  comment on table {table} is {comment};
end $body$
