-- blockers: the locks that other transactions hold or await in this database, oldest transaction
-- first.
with lock as materialized (select * from pg_locks where pid is distinct from pg_backend_pid())
select
  virtualtransaction as id,
  lock.pid,
  application_name as application,
  usename as role,
  state,
  gid,
  coalesce(xact_start, prepared) as since,
  backend_xmin is not null and usename is not null as has_snapshot,
  mode,
  granted,
  table_oid::bigint,
  -- backend_type and query would tell these two, but are hidden from most roles.
  datid is not null and usesysid is null as is_autovacuum,
  exists (
    select from pg_class where oid = table_oid and relkind = 'r' and (
      age(relfrozenxid) > least(current_setting('autovacuum_freeze_max_age')::int,
        substring(reloptions::text from 'autovacuum_freeze_max_age=([0-9]+)')::int)
      or mxid_age(relminmxid) > current_setting('autovacuum_multixact_freeze_max_age')::int
    )
  ) as is_freeze_due,
  case when locktype = 'advisory' and objsubid = 1 then
    classid::bigint << 32 | objid::bigint
  end as advisory_key
from lock
-- A lock on an index is reported as a lock on the index's table.
cross join lateral (
  select case locktype when 'relation' then
    coalesce((select indrelid from pg_index where indexrelid = relation), relation)
  end as table_oid
) as locked
left join pg_stat_activity using (pid)
left join (
  select virtualtransaction, gid, prepared
  from lock join pg_prepared_xacts on transaction = transactionid and pid is null
) as prepared using (virtualtransaction)
where coalesce(lock.database, datid) = (
  select oid from pg_database where datname = current_database()
)
order by since, id
