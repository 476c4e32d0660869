-- usage: estimates the size and the daily inserts of an ordinary table from its statistics, without
-- reading its rows.
-- The query reads the table `inbox`, or the one named with `set inboxd."table" = 'orders'`.
select
  -- Prefer reltuples: a crash resets n_live_tup, and an analyze after a bulk load can double it.
  case when reltuples > 0 then reltuples::bigint else n_live_tup end as rows,
  reltuples >= 0 as is_analyzed,
  pg_table_size(oid) as table_bytes,
  (
    select coalesce(json_object_agg(attname, avg_width), '{}') from pg_stats
    where pg_stats.schemaname = counters.schemaname and tablename = counters.relname
  ) as column_bytes,
  pg_size_bytes(current_setting('shared_buffers')) as shared_buffers_bytes,
  -- Estimate the rows per day from the newer half of a timestamp column's histogram, whose buckets
  -- hold equal numbers of rows. That half counts as at least an hour, so that a short burst does
  -- not inflate the estimate.
  (
    select (reltuples * (last - middle) / (last - 1) * 86400 / greatest(
      extract(epoch from times[last]) - extract(epoch from times[middle]), 3600))::bigint
    from (
      select histogram_bounds::text as bounds
      from pg_stats
      join pg_attribute using (attname)
      where pg_stats.schemaname = counters.schemaname and tablename = counters.relname
        and attrelid = relid and atttypid in ('timestamp'::regtype, 'timestamptz'::regtype)
        and null_frac < 0.1 and histogram_bounds::text !~ 'infinity'
      order by correlation desc nulls last limit 1
    ) as time_column,
    cast(bounds as timestamptz[]) as times,
    cardinality(times) as last,
    int4div(last + 1, 2) as middle
  ) as rows_per_day
from pg_class
join pg_stat_all_tables as counters on relid = oid
where oid =
  regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
