-- usage: how much an ordinary table is used, from its statistics alone. It reads none of its rows.
-- It reads the table `inbox`, or the one that is named with `set inboxd.table = 'orders'`.
select
  -- A crash resets n_live_tup, and an analyze right after a bulk load can double it.
  case when reltuples > 0 then reltuples::bigint else n_live_tup end as rows,
  reltuples >= 0 as is_analyzed,
  pg_table_size(oid) as table_bytes,
  -- Each bucket of a histogram has as many rows. The newer half is closer to today's rate. It
  -- counts as at least an hour, so that a short burst is not taken for the rate.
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
