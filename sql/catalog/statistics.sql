-- statistics: the server's activity counters for the tables in the setting inboxd.tables. The
-- counters of a partitioned table include its partitions.
--
--   set inboxd.tables = '{inbox}';
--   set inboxd.changes = '{120}';   -- skips a table whose change count is still this number
--   set inboxd.sizes = '{inbox}';   -- the tables whose size is measured too
with recursive tree (root, oid) as (
  select oid, oid from unnest(
    nullif(current_setting('inboxd.tables', true), '')::regclass[]::oid[],
    nullif(current_setting('inboxd.changes', true), '')::bigint[]
  ) as known (oid, changes)
  where changes is distinct from pg_stat_get_tuples_inserted(oid) + pg_stat_get_tuples_deleted(oid)
    + pg_stat_get_dead_tuples(oid)
    + pg_stat_get_vacuum_count(oid) + pg_stat_get_autovacuum_count(oid)
  union all
  select root, inhrelid from tree join pg_inherits on inhparent = oid
),
-- A table's size is skipped while it or one of its indexes is locked exclusively, because reading
-- the size would block.
locked as materialized (
  select coalesce((select indrelid from pg_index where indexrelid = relation), relation)
  from pg_locks
  where locktype = 'relation' and mode = 'AccessExclusiveLock'
    and database = (select oid from pg_database where datname = current_database())
),
measured as materialized (
  select unnest(nullif(current_setting('inboxd.sizes', true), '')::regclass[]::oid[])
)
select
  root::bigint as oid,
  sum(case
    when root in (table measured) and oid not in (table locked) then pg_total_relation_size(oid)
  end) as bytes,
  -- Whether a table has rows is judged by its size, because pg_upgrade resets the counters.
  sum(case
    when root not in (table measured) or oid in (table locked) then null
    when pg_relation_size(oid) = 0 then 0
    else pg_indexes_size(oid)
  end) as index_bytes,
  -- A crash or a failover resets the live-row counter to 0, so fall back on reltuples then.
  sum(case
    when relkind = 'p' then 0
    when pg_stat_get_tuples_inserted(oid) >= reltuples then pg_stat_get_live_tuples(oid)
    else greatest(pg_stat_get_live_tuples(oid), reltuples::bigint)
  end) as rows,
  sum(pg_stat_get_live_tuples(oid)) as live,
  sum(pg_stat_get_dead_tuples(oid)) as dead,
  sum(pg_stat_get_tuples_inserted(oid)) as inserted,
  sum(pg_stat_get_tuples_deleted(oid)) as deleted,
  sum(pg_stat_get_vacuum_count(oid) + pg_stat_get_autovacuum_count(oid)) as vacuums,
  sum(coalesce(scans, 0)) as scans,
  sum(coalesce(fetched, 0)) as fetched
from tree
-- `offset 0` makes the planner use the index, instead of reading the whole catalog for one table.
cross join lateral (select relkind, reltuples from pg_class where oid = tree.oid offset 0) as class
cross join lateral (
  select
    sum(pg_stat_get_numscans(indexrelid)) as scans,
    sum(pg_stat_get_tuples_fetched(indexrelid)) as fetched
  from pg_index where indrelid = oid
) as of_indexes
group by root
