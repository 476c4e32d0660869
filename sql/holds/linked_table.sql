-- linked_table: the table to which a partition's trigger saves rows, whatever its name is now.
select refobjid
from pg_trigger
join pg_depend on classid = 'pg_trigger'::regclass and objid = pg_trigger.oid
where tgrelid = to_regclass({partition_name}) and tgname = 'inboxd_hold'
  and refclassid = 'pg_class'::regclass and deptype = 'n'
