-- definition: what the replay lookup must know about table $1 and about this transaction. It runs
-- after each lookup, so it reads only the catalog's indexes for the table and its partitions.
with tables as (
  select $1::text::regclass::oid || array(
    select inhrelid from pg_catalog.pg_inherits where inhparent = $1::text::regclass) as oids
), triggers as (
  -- The bits are before and insert.
  select t.oid, t.tgrelid, t.tgname from pg_catalog.pg_trigger as t
  where t.tgrelid = any ((select oids from tables)::oid[]) and t.tgtype & 6 = 6
)
select $1::text::regclass::oid as table_oid,
  (select oid from triggers where tgname = 'inboxd_guard' and tgrelid = $1::text::regclass)
    as guard_oid,
  exists (select from triggers where tgname <> 'inboxd_guard') as has_other_trigger,
  array(
    select i.indexrelid from pg_catalog.pg_index as i
    where i.indrelid = any ((select oids from tables)::oid[]) and i.indisunique and i.indisvalid
    order by i.indexrelid) as unique_index_oids,
  pg_catalog.current_setting('transaction_isolation') = 'read committed' as is_read_committed,
  pg_catalog.current_setting('transaction_read_only') = 'on' as is_read_only
