-- definition: what the replay lookup must know about table $1 and about this transaction. It runs
-- after each lookup, so it reads only the catalog, and locks no partition.
with parent as materialized (
  select $1::text::regclass::oid as oid
), tables as (
  select parent.oid from parent
  union all
  select i.inhrelid from pg_catalog.pg_inherits as i where i.inhparent = (select oid from parent)
)
select (select oid from parent) as table_oid,
  (
    select t.oid from pg_catalog.pg_trigger as t
    where t.tgrelid = (select oid from parent) and t.tgname = 'inboxd_guard'
  ) as guard_oid,
  exists (
    -- The bits are before and insert.
    select from pg_catalog.pg_trigger as t join tables on tables.oid = t.tgrelid
    where t.tgtype & 6 = 6 and t.tgname <> 'inboxd_guard'
  ) as has_other_trigger,
  array(
    select i.indexrelid from pg_catalog.pg_index as i join tables on tables.oid = i.indrelid
    where i.indisunique and i.indisvalid
    order by i.indexrelid
  ) as unique_index_oids,
  array(
    select a.attname::text from pg_catalog.pg_attribute as a
    where a.attrelid = (select oid from parent) and a.attnum > 0
    order by a.attnum
  ) as column_names,
  pg_catalog.current_setting('transaction_isolation') = 'read committed' as is_read_committed,
  pg_catalog.current_setting('transaction_read_only') = 'on' as is_read_only
