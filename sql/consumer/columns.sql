-- columns: lists the columns of table $1 for the consumer library, each with the unique keys that
-- include it. Partitions are searched too, because an inbox has its unique keys there.
with recursive typed as (
  select attrelid, attname, atttypid as type
  from pg_catalog.pg_attribute
  where attrelid = $1::text::regclass and attnum > 0 and not attisdropped
  union all
  -- Replace a domain by its base type, because a cast to a domain can silently truncate long text.
  select attrelid, attname, typbasetype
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
  typtype = 'e' as is_enum,
  array(select columns::text from keys where attname = any (columns)) as keys,
  pg_catalog.has_column_privilege(attrelid, attname, 'insert') as may_insert,
  pg_catalog.has_column_privilege(attrelid, attname, 'select')
    and not pg_catalog.row_security_active(attrelid) as may_select
from typed join pg_catalog.pg_type on oid = type
where typtype <> 'd'
