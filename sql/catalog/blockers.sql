-- blockers: the other transactions of this database with a lock that matches, the oldest first.
with lock as materialized (select * from pg_locks where pid is distinct from pg_backend_pid())
select
  virtualtransaction as id,
  lock.pid,
  application_name as application,
  usename as role,
  state,
  gid,
  coalesce(xact_start, prepared) as since,
  array_remove(array_agg(distinct coalesce(
    (select indrelid from pg_index where indexrelid = relation), relation
  )::bigint), null) as tables
from lock
left join pg_stat_activity using (pid)
left join (
  select virtualtransaction, gid, prepared
  from lock join pg_prepared_xacts on transaction = transactionid and pid is null
) as prepared using (virtualtransaction)
where coalesce(lock.database, datid) = (
    select oid from pg_database where datname = current_database()
  )
  and ({matches})
group by 1, 2, 3, 4, 5, 6, 7
order by since
