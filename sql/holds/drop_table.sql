-- drop_table: drops the saved rows of a released hold. It fails at once if they are being read, and
-- does nothing if another session has dropped them or has placed the hold again.
do $body$
declare
  archived regclass;
begin
  if to_regclass({table_name}) is not null then
    lock table {table} in share update exclusive mode;
    if obj_description({table_name}::regclass, 'pg_class') = {released} then
      lock table {table} in access exclusive mode nowait;
      -- A partition that somebody has moved to another parent still has its trigger.
      for archived in
        select tgrelid from pg_trigger
        join pg_depend on classid = 'pg_trigger'::regclass and objid = pg_trigger.oid
        where refobjid = {table_name}::regclass and tgname = 'inboxd_hold' and tgparentid = 0
      loop
        execute format('lock table %1$s nowait; drop trigger inboxd_hold on %1$s', archived);
      end loop;
      drop table {table};
    end if;
  end if;
end $body$
