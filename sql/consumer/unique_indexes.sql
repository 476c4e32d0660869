-- unique_indexes: the indexes that can make an insert into table $1 skip a row, as in columns.sql.
-- It runs after each skipped insert, so it reads only the catalog, and locks no partition.
with recursive tables as (
  select $1::text::regclass::oid as oid
  union all
  select i.inhrelid from tables join pg_catalog.pg_inherits as i on i.inhparent = tables.oid
)
select
  array(
    select i.indexrelid from pg_catalog.pg_index as i
    where i.indrelid = any (array(select oid from tables)) and (i.indisunique or i.indisexclusion)
    order by i.indexrelid
  ) as index_oids,
  pg_catalog.current_setting('transaction_isolation') in ('repeatable read', 'serializable')
    as has_old_snapshot
