-- columns: lists the columns of table $1 for the consumer library, each with the unique keys that
-- include it. Partitions are searched too, because an inbox has its unique keys there.
with recursive typed as (
  select attrelid, attnum, attname, atttypid as type, atttypmod as modifier,
    attnotnull and not atthasdef and attidentity = '' as lacks_default
  from pg_catalog.pg_attribute
  where attrelid = $1::text::regclass and attnum > 0 and not attisdropped
  union all
  -- Replace a domain by its base type, because a cast to a domain can silently truncate long text.
  select c.attrelid, c.attnum, c.attname, t.typbasetype, t.typtypmod,
    c.lacks_default and t.typdefaultbin is null
  from typed as c join pg_catalog.pg_type as t on t.oid = c.type
  where t.typtype = 'd'
), tables as (
  select $1::text::regclass::oid as oid, 0 as depth
  union all
  select i.inhrelid, tables.depth + 1
  from tables join pg_catalog.pg_inherits as i on i.inhparent = tables.oid
), indexes as (
  -- Each of these can make `on conflict do nothing` skip a row, even while it is invalid.
  select i.indexrelid, i.indrelid,
    array(
      select a.attname from pg_catalog.pg_attribute as a
      where a.attrelid = i.indrelid and a.attnum = any (i.indkey[0:i.indnkeyatts - 1])
      order by a.attname) as columns,
    i.indisunique and i.indexprs is null and i.indpred is null as is_plain,
    -- Such an index treats different strings as equal, for example by ignoring their case.
    i.indcollation::oid[] && array(
      select oid from pg_catalog.pg_collation where not collisdeterministic) as is_nondeterministic,
    i.indisvalid and i.indrelid in (select oid from tables where depth <= 1) as may_be_key
  from pg_catalog.pg_index as i
  -- With a join instead of the array, many partitions would make the planner start the slow JIT.
  where i.indrelid = any (array(select oid from tables)) and (i.indisunique or i.indisexclusion)
), keys as (
  select columns,
    case when bool_or(indrelid = $1::text::regclass) then 0
      else (select count(*) from tables where depth = 1) - count(distinct indrelid)
    end as partitions_without
  from indexes
  where is_plain and may_be_key
  group by columns
)
select c.attname::text as name,
  pg_catalog.format_type(c.type, -1) as type,
  case when c.type in ('varchar'::regtype, 'bpchar'::regtype) then c.modifier - 4 else -1 end
    as length,
  -- A user's trigger before the insert may fill the column. The bits are row, before, insert.
  c.lacks_default and not exists (
    select from pg_catalog.pg_trigger as g
    where g.tgrelid = c.attrelid and g.tgtype & 7 = 7 and g.tgname <> 'inboxd_guard')
    as is_required,
  t.typtype = 'e' as is_enum,
  exists (
    select from pg_catalog.pg_partitioned_table as p
    where p.partrelid = c.attrelid and p.partstrat = 'r' and p.partattrs[0] = c.attnum)
    as is_range_key,
  array(select keys.columns::text from keys where c.attname = any (keys.columns)) as keys,
  -- The next five describe the table, so they are the same in every row.
  array(
    -- An index that somebody has added to a few partitions must not replace the message key.
    select keys.columns::text from keys
    order by partitions_without, cardinality(keys.columns), keys.columns)
    as ranked_keys,
  array(select partitions_without from keys order by 1) as partitions_without_keys,
  array(select indexrelid from indexes order by 1) as index_oids,
  exists (
    select from indexes as i
    where not i.is_plain or not exists (select from keys where keys.columns = i.columns))
    -- Indexes on the same columns can still disagree on what is equal.
    or (select count(distinct is_nondeterministic) > 1 from indexes)
    as has_other_index,
  exists (select from pg_catalog.pg_extension where extname = 'citus') as has_citus,
  pg_catalog.has_column_privilege(c.attrelid, c.attname, 'insert') as may_insert,
  pg_catalog.has_column_privilege(c.attrelid, c.attname, 'select')
    and not pg_catalog.row_security_active(c.attrelid) as may_select
from typed as c join pg_catalog.pg_type as t on t.oid = c.type
where t.typtype <> 'd'
