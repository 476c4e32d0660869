-- prepare_table: creates the table for the rows that leave a held partition, unless an earlier hold
-- or another session has done so. A new table counts as released until the saving begins.
do $body$ begin
  lock table only {partition} in share update exclusive mode;
  -- Holds share a function and a schema, and PostgreSQL fails a concurrent change of either.
  perform pg_advisory_xact_lock({HOLDS_LOCK});
  if to_regclass({table_name}) is null then
    create table {table} (
      saved_at  timestamptz not null default now(),
      saved_row json not null
    ) with (vacuum_truncate = false, toast.vacuum_truncate = false);
    comment on table {table} is {released};
    if {has_row_security} then
      alter table {table} enable row level security;
    end if;
  -- The table that the partition's trigger refers to may have lost its comment.
  elsif not exists (
    select from pg_class
    where oid = to_regclass({table_name}) and pg_get_userbyid(relowner) = current_user and (
      starts_with(obj_description(oid, 'pg_class'), 'Managed by inboxd') or oid in (
        select refobjid from pg_trigger
        join pg_depend on classid = 'pg_trigger'::regclass and objid = pg_trigger.oid
        where tgrelid = {partition_name}::regclass and tgname = 'inboxd_hold'
      )
    )
  ) then
    raise '% exists already, and does not belong to this partition', to_regclass({table_name})
      using hint = 'Rename that table, and then place the hold again';
  end if;
end $body$
