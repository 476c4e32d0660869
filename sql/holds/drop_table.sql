-- drop_table: drops the saved rows of a released hold. It fails at once if they are being read, and
-- does nothing if another session has dropped them or has placed the hold again.
do $body$ begin
  if to_regclass({table_name}) is not null then
    lock table {table} in share update exclusive mode;
    if obj_description({table_name}::regclass, 'pg_class') = {released} then
      lock table {table} in access exclusive mode nowait;
      drop table {table};
    end if;
  end if;
end $body$
