-- shards: the statistics of each partition of an inbox that Citus has distributed. It sends one
-- query to each node, and returns no rows unless all nodes respond.
with answer as materialized (
  select success, result from run_command_on_all_nodes(format(
    $$select coalesce(json_agg(json_build_object(
        'oid', partition_oid,
        'bytes', pg_total_relation_size(oid),
        'rows', greatest(pg_stat_get_live_tuples(oid), reltuples::bigint),
        'live', pg_stat_get_live_tuples(oid),
        'dead', pg_stat_get_dead_tuples(oid),
        'vacuums', pg_stat_get_vacuum_count(oid) + pg_stat_get_autovacuum_count(oid)
      )), '[]')
      from json_each_text(%L) as shard (name, partition_oid)
      join pg_class on oid = to_regclass(name)$$,
    (
      select json_object_agg(shard_name(logicalrelid, shardid), inhrelid)
      from pg_inherits join pg_dist_shard on logicalrelid = inhrelid where inhparent = {inbox}
    )
  ))
)
select oid, sum(bytes) as bytes, sum(rows) as rows, sum(live) as live, sum(dead) as dead,
  sum(vacuums) as vacuums
from answer, json_to_recordset(case when success then result::json end)
  as shard (oid bigint, bytes bigint, rows bigint, live bigint, dead bigint, vacuums bigint)
where (select bool_and(success) from answer)
group by oid
