-- delete_copies: deletes the copies of one message from saved rows whose hold is released.
do $body$ begin
  lock table {table} in share update exclusive mode;
  if obj_description({table_name}::regclass, 'pg_class') !~ '"is_released": ?true' then
    raise object_in_use using message = format('%s has a retention hold', {table_name}::regclass);
  end if;
  begin
    delete from {table} where (select is_copy from ({comparison}) as compared);
  exception when object_not_in_prerequisite_state then
    -- A publication includes the table, which has no key. `replica identity full` would allow the
    -- delete, but stop each subscriber, because json has no equality. A subscriber can follow a
    -- truncate and inserts, and an unlogged table is not published.
    lock table {table} in access exclusive mode nowait;
    create unlogged table {others} as
    select * from {table} where not (select is_copy from ({comparison}) as compared);
    truncate {table};
    insert into {table} table {others};
    drop table {others};
  end;
end $body$
