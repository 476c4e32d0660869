-- columns: lists the columns of table $1 for the consumer library, each with the unique keys that
-- include it. Partitions are searched too, because an inbox has its unique keys there.
with recursive typed as (
  select attrelid, attname, atttypid as type, atttypmod as modifier,
    attnotnull and not atthasdef and attidentity = '' as lacks_default
  from pg_catalog.pg_attribute
  where attrelid = $1::text::regclass and attnum > 0 and not attisdropped
  union all
  -- Replace a domain by its base type, because a cast to a domain can silently truncate long text.
  select attrelid, attname, typbasetype, typtypmod, lacks_default and typdefaultbin is null
  from typed join pg_catalog.pg_type on oid = type
  where typtype = 'd'
), keys as (
  select distinct array(
    select attname from pg_catalog.pg_attribute
    where attrelid = indrelid and attnum = any (indkey[0:indnkeyatts - 1])
    order by attname) as columns
  from pg_catalog.pg_index
  where indisunique and indisvalid and indexprs is null and indpred is null
    and indrelid = any ($1::text::regclass::oid || array(
      select inhrelid from pg_catalog.pg_inherits where inhparent = $1::text::regclass))
)
select attname::text as name,
  pg_catalog.format_type(type, -1) as type,
  case when type in ('varchar'::regtype, 'bpchar'::regtype) then modifier - 4 else -1 end as length,
  -- A user's trigger before the insert may fill the column. The bits are row, before, insert.
  lacks_default and not exists (
    select from pg_catalog.pg_trigger
    where tgrelid = attrelid and tgtype & 7 = 7 and tgname <> 'inboxd_guard') as is_required,
  typtype = 'e' as is_enum,
  array(select columns::text from keys where attname = any (columns)) as keys,
  pg_catalog.has_column_privilege(attrelid, attname, 'insert') as may_insert,
  pg_catalog.has_column_privilege(attrelid, attname, 'select')
    and not pg_catalog.row_security_active(attrelid) as may_select
from typed join pg_catalog.pg_type on oid = type
where typtype <> 'd'
