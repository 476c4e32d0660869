-- writers: the other transactions that have a lock on an inbox. It takes no lock itself.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
select
  virtualtransaction as id,
  pid is null as is_prepared,
  mode = 'RowExclusiveLock' as is_writer,
  -- Whether the transaction may be loading the list of partitions, or inserting with an outdated
  -- one.
  pid is not null and (
    mode = 'RowExclusiveLock'
    or relation = inbox and (state like 'idle%' or application_name = 'pg_dump') is not true
  ) as is_active
from pg_locks
cross join
  regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
  as inbox
left join pg_stat_activity using (pid)
where locktype = 'relation' and granted and pid is distinct from pg_backend_pid()
  and database = (select oid from pg_database where datname = current_database())
  and (
    relation = inbox or relation in (select inhrelid from pg_inherits where inhparent = inbox)
  )
