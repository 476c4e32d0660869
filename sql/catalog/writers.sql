-- writers: the other transactions that have a lock on an inbox. It takes no lock itself.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
with recursive inbox (oid) as (
  select
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)::oid
),
-- A bulk load can write directly to a partition at any level, and then locks only that one.
tree (oid) as (
  table inbox
  union all
  select inhrelid from tree join pg_inherits on inhparent = tree.oid
)
select
  lock.virtualtransaction as id,
  lock.pid is null as is_prepared,
  lock.mode = 'RowExclusiveLock' as is_writer,
  -- Whether the transaction may be loading the list of partitions, or inserting with an outdated
  -- one.
  lock.pid is not null and (
    lock.mode = 'RowExclusiveLock'
    or lock.relation = (table inbox)
      and (activity.state like 'idle%' or activity.application_name = 'pg_dump') is not true
  ) as is_active
from pg_locks as lock
left join pg_stat_activity as activity on activity.pid = lock.pid
where lock.locktype = 'relation' and lock.granted and lock.pid is distinct from pg_backend_pid()
  and lock.database = (select oid from pg_database where datname = current_database())
  and lock.relation in (table tree)
