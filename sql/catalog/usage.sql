-- usage: estimates the daily inserts of a table and the size of a row from the table's statistics,
-- without reading its rows.
-- The query reads the table `inbox`, or the one named with `set inboxd."table" = 'orders'`.
with source as (
  select pg_class.*, counters.schemaname, counters.n_live_tup
  from pg_class join pg_stat_all_tables as counters on counters.relid = pg_class.oid
  where pg_class.oid =
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
),
attribute as (
  select
    pg_attribute.attname, pg_attribute.atttypid,
    pg_stats.avg_width, pg_stats.null_frac, pg_stats.correlation,
    pg_stats.avg_width * (1 - pg_stats.null_frac) as bytes,
    pg_stats.histogram_bounds::text as bounds,
    exists (
      select from pg_attrdef
      where adrelid = pg_attribute.attrelid and adnum = pg_attribute.attnum
        and pg_get_expr(adbin, adrelid) ~* 'now\(\)|_timestamp|localtimestamp'
    ) as is_set_by_clock
  from source
  join pg_stats on pg_stats.schemaname = source.schemaname and pg_stats.tablename = source.relname
  join pg_attribute
    on pg_attribute.attrelid = source.oid and pg_attribute.attname = pg_stats.attname
),
-- The table itself, or its largest partition.
leaf as (
  select * from pg_class
  where oid in (select oid from source union select relid from source, pg_partition_tree(oid))
    and relkind = 'r' and reltuples > 0
  order by reltuples desc limit 1
),
-- The bytes that a row takes in each index. A cleanup job bloats the present files, so the size of
-- a B-tree is computed. An entry has a header of 8 bytes, padding, and a pointer of 4 bytes.
-- Ascending keys fill 90% of a page, and random keys 70%.
index (bytes) as (
  select case
    when amname <> 'btree' or indexprs is not null then present
    when indisunique and indpred is null then computed
    else least(present, computed)  -- it may leave rows out, or store equal keys once
  end
  from leaf
  join pg_index on indrelid = leaf.oid and indisvalid
  join pg_class on pg_class.oid = indexrelid
  join pg_am on pg_am.oid = pg_class.relam
  cross join lateral (
    select
      pg_relation_size(indexrelid) / leaf.reltuples as present,
      (8 + ceil(sum(bytes) / 8) * 8 + 4)
        / case when min(correlation) > 0.9 then 0.9 else 0.7 end as computed
    from pg_attribute join attribute using (attname)
    where attrelid = indrelid and attnum = any (indkey)
  ) as entry
),
-- The rows per day according to each timestamp column's histogram, whose buckets hold equal numbers
-- of rows. Use its newer half, or its last 24 hours if that is more, so that neither a burst nor
-- the time of day distorts the estimate. The whole table counts as at least two hours of traffic.
rate as (
  select attname as "column", (reltuples * 86400 / greatest(
    (extract(epoch from times[last]) - extract(epoch from times[first]))
      * (last - 1) / (last - first),
    7200
  ))::bigint as rows_per_day
  from source, (
    select * from attribute
    where atttypid in ('timestamp'::regtype, 'timestamptz'::regtype)
      and null_frac < 0.1 and bounds !~ 'infinity'
    -- If the server's clock sets some columns, only those count.
    order by is_set_by_clock desc fetch first row with ties
  ) as time_column,
  cast(bounds as timestamptz[]) as times,
  cardinality(times) as last,
  least((last + 1) / 2, width_bucket(times[last] - interval '24 hours', times) + 1) as first
)
select
  -- Prefer reltuples: a crash resets n_live_tup, and an analyze after a bulk load can double it.
  case when reltuples > 0 then reltuples::bigint else n_live_tup end as rows,
  -- A vacuum or an index build sets reltuples too, but leaves the columns without statistics.
  (reltuples = 0 or exists (table attribute))
    and pg_relation_size(oid) / current_setting('block_size')::int / 2 <= relpages as is_analyzed,
  pg_table_size(oid) as table_bytes,
  (select coalesce(json_object_agg(attname, avg_width), '{}') from attribute) as column_bytes,
  -- A row has a header of 24 bytes, 4 bytes for inbox_day, padding, and a pointer of 4 bytes.
  (
    select (select 24 + ceil((sum(bytes) + 4) / 8) * 8 + 4 from attribute)
        * 100 / coalesce(substring(reloptions::text from 'fillfactor=([0-9]+)')::int, 100)
      + coalesce(pg_total_relation_size(nullif(reltoastrelid, 0)) / reltuples, 0)
      + (select coalesce(sum(bytes), 0) from index)
    from leaf
  )::bigint as row_bytes,
  pg_size_bytes(current_setting('shared_buffers')) as shared_buffers_bytes,
  -- If the columns differ by more than sampling explains, nothing shows which of them is the time
  -- of the insert.
  (
    select to_json(rate) from rate
    where (select max(rows_per_day) <= 1.5 * min(rows_per_day) from rate)
    order by rows_per_day desc, "column" limit 1
  ) as rate
from source
