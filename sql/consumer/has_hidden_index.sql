-- has_hidden_index: whether table $1 may have an index that is younger than the snapshot. Unlike
-- pg_index, pg_indexes_size sees such an index, and it needs no privilege. An index that grows
-- between the two measurements causes a false alarm, which a retry does not repeat.
select exists (
  select from (
    select $1::text::regclass as oid
    union
    select relid from pg_catalog.pg_partition_tree($1::text::regclass)
  ) as tables
  where (
    select coalesce(sum(pg_catalog.pg_table_size(i.indexrelid)), 0)
    from pg_catalog.pg_index as i where i.indrelid = tables.oid and i.indislive
  ) <> pg_catalog.pg_indexes_size(tables.oid)
)
