-- stalls: the transactions that write to the inboxes, and what each of them waits for.
-- It reads all partitioned tables, or those that are named with `set inboxd.tables = '{a, b}'`.
with lock as materialized (select * from pg_locks where pid is distinct from pg_backend_pid()),
writer as (
  select distinct lock.relation as inbox, lock.virtualtransaction as id, lock.pid from lock
  where lock.relation = any (coalesce(
      nullif(current_setting('inboxd.tables', true), '')::regclass[]::oid[],
      array(select parent.partrelid from pg_partitioned_table as parent)
    ))
    and lock.mode = 'RowExclusiveLock'
    and lock.database = (select db.oid from pg_database as db where db.datname = current_database())
)
select
  writer.inbox::bigint,
  writer.id,
  coalesce(writer.pid, 0) as pid,
  coalesce(blocked.blockers, '{}') as blockers,
  -- Flag a writer that may or may not be stuck. Without pg_read_all_stats, the state of another
  -- role's session is hidden. A session that waits for I/O may just be reading a lot.
  (
    writer.pid is not null and activity.state is null
    or activity.wait_event_type in ('IO', 'LWLock')
  ) is true as is_in_doubt,
  activity.wait_event is not distinct from 'SyncRep' as is_committing,
  case
    when awaited.locktype is not null then format(
      'Session %s waits for a lock on %s, because of %s.', writer.pid,
      coalesce(awaited.relation::regclass::text, case awaited.locktype
        when 'advisory' then 'a message or another advisory key' else 'a row'
      end),
      (select string_agg(case pid when 0 then 'a prepared transaction' else 'session ' || pid end,
         ' and ')
       from unnest(blocked.blockers) as blocker (pid)))
    when activity.wait_event = 'SyncRep'
      then format('Session %s waits for a synchronous standby (SyncRep).', writer.pid)
  end as wait,
  -- Most locks can pass from one transaction to the next during a wait. So the wait was for the
  -- present blockers only if it is for a transaction's end, or since they have been idle or
  -- prepared. A prepared transaction has the pid 0.
  greatest(0, 1000 * extract(epoch from clock_timestamp() - case
    when awaited.waitstart is null then null
    when awaited.locktype = 'transactionid' then awaited.waitstart
    when blocked.blockers = '{0}' then (
      select greatest(awaited.waitstart, max(xact.prepared))
      from pg_prepared_xacts as xact where xact.database = current_database()
    )
    else (
      select greatest(awaited.waitstart, max(blocker.state_change))
      from pg_stat_activity as blocker
      where blocker.pid = any (blocked.blockers)
      having every(blocker.state is not distinct from 'idle in transaction')
    )
  end))::bigint as waited_ms
from writer
left join pg_stat_activity as activity on activity.pid = writer.pid
left join lock as awaited on awaited.pid = writer.pid and not awaited.granted
left join lateral (
  select pg_blocking_pids(awaited.pid) as blockers where awaited.pid is not null
) as blocked on true
where activity.application_name is distinct from 'inboxd'
