-- shards: the statistics of a table that Citus has distributed, summed over its shards.
select
  day.oid::bigint,
  sum(shard[1]) as bytes, sum(shard[2]) as rows, sum(shard[3]) as dead, sum(shard[4]) as vacuums
from pg_inherits as day (oid)
cross join run_command_on_shards(day.oid::regclass, $$
  select array[
    pg_total_relation_size(oid),
    greatest(pg_stat_get_live_tuples(oid), reltuples::bigint),
    pg_stat_get_dead_tuples(oid),
    pg_stat_get_vacuum_count(oid) + pg_stat_get_autovacuum_count(oid)
  ] from pg_class where oid = %L::regclass
$$, parallel => false)
cross join cast(case when success then result end as bigint[]) as shard
where inhparent = {inbox}
group by day.oid
having bool_and(success)
