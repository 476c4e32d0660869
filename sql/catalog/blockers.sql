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
  -- A lock on an index is reported as a lock on the index's table.
  case locktype when 'relation' then
    coalesce((select indrelid from pg_index where indexrelid = relation), relation)::bigint
  end as table_oid
from lock
left join pg_stat_activity using (pid)
left join (
  select virtualtransaction, gid, prepared
  from lock join pg_prepared_xacts on transaction = transactionid and pid is null
) as prepared using (virtualtransaction)
where coalesce(lock.database, datid) = (
  select oid from pg_database where datname = current_database()
)
order by since, id
