-- blockers: the locks that other transactions hold or await in this database, oldest transaction
-- first.
with lock as materialized (select * from pg_locks where pid is distinct from pg_backend_pid())
select
  lock.virtualtransaction as id,
  lock.pid,
  activity.application_name as application,
  activity.usename as role,
  activity.state,
  prepared.gid,
  coalesce(activity.xact_start, prepared.since) as since,
  activity.backend_xmin is not null and activity.usename is not null as has_snapshot,
  lock.mode,
  lock.granted,
  locked.table_oid::bigint,
  -- backend_type and query would tell these two, but are hidden from most roles.
  activity.datid is not null and activity.usesysid is null as is_autovacuum,
  exists (
    select from pg_class as class
    where class.oid = locked.table_oid and class.relkind = 'r' and (
      age(class.relfrozenxid) > least(current_setting('autovacuum_freeze_max_age')::int,
        substring(class.reloptions::text from 'autovacuum_freeze_max_age=([0-9]+)')::int)
      or mxid_age(class.relminmxid) > current_setting('autovacuum_multixact_freeze_max_age')::int
    )
  ) as is_freeze_due,
  case when lock.locktype = 'advisory' and lock.objsubid = 1 then
    lock.classid::bigint << 32 | lock.objid::bigint
  end as advisory_key
from lock
-- A lock on an index is reported as a lock on the index's table.
cross join lateral (
  select case lock.locktype when 'relation' then coalesce(
    (select index.indrelid from pg_index as index where index.indexrelid = lock.relation),
    lock.relation
  ) end as table_oid
) as locked
left join pg_stat_activity as activity on activity.pid = lock.pid
left join (
  select own.virtualtransaction, xact.gid, xact.prepared as since
  from lock as own
  join pg_prepared_xacts as xact on xact.transaction = own.transactionid and own.pid is null
) as prepared on prepared.virtualtransaction = lock.virtualtransaction
where coalesce(lock.database, activity.datid) = (
  select db.oid from pg_database as db where db.datname = current_database()
)
order by since, id
