-- sequences: the sequences behind the column defaults and identity columns of each table that is
-- partitioned like an inbox. Inserts fail once the next value no longer fits such a sequence or its
-- column.
with parent as materialized (
  select partrelid as oid
  from pg_partitioned_table
  join pg_class on pg_class.oid = partrelid and not relispartition
  join pg_attribute on attrelid = partrelid and attnum = partattrs[0]
  join pg_type on pg_type.oid = atttypid
  where partstrat = 'r' and (attname = 'inbox_day' or 'uuid'::regtype in (atttypid, typbasetype))
),
-- Sequences with one of these locks are skipped, because reading their value would block.
locked as materialized (
  select relation from pg_locks
  where locktype = 'relation' and mode in ('AccessExclusiveLock', 'ShareRowExclusiveLock')
    and database = (select oid from pg_database where datname = current_database())
)
select
  parent.oid::bigint as parent,
  seqrelid::regclass as name,
  case when has_sequence_privilege(seqrelid, 'select') and seqrelid not in (table locked)
    then pg_sequence_last_value(seqrelid)::numeric + seqincrement not between
      greatest(case when not seqcycle then seqmin end, -largest - 1, '-1e20')
      and least(case when not seqcycle then seqmax end, largest, '1e20')
  end is true as is_exhausted,
  (select xmin from pg_class where oid = seqrelid)::text as version  -- changes on grant or revoke
from parent
cross join lateral (
  -- The column has the sequence's own values only if its default computes nothing.
  select refobjid, case
    when (select attgenerated <> '' from pg_attribute where attrelid = adrelid and attnum = adnum)
      then null  -- pg_get_expr would need a lock for such an expression
    when pg_get_expr(adbin, 0) ~ '^\(?nextval\(.*::regclass\)(\)::\w+)?$' then adnum
  end
  from pg_attrdef
  join pg_depend on classid = 'pg_attrdef'::regclass and objid = pg_attrdef.oid
  where adrelid = parent.oid and refclassid = 'pg_class'::regclass
  union
  select objid, refobjsubid from pg_depend  -- the sequence of an identity column
  where refclassid = 'pg_class'::regclass and refobjid = parent.oid
    and classid = refclassid and deptype = 'i' and refobjsubid > 0
) as used (oid, number)
left join lateral (
  select case coalesce(nullif(typbasetype, 0), atttypid)
    when 'smallint'::regtype then 32767
    when 'integer'::regtype then 2147483647
    when 'numeric'::regtype then  -- its modifier has the precision and the scale
      case when atttypmod % 65536 = 4 then 10::numeric ^ (atttypmod / 65536) - 1 end
  end
  from pg_attribute join pg_type on pg_type.oid = atttypid
  where attrelid = parent.oid and attnum = number
  offset 0
) as of_column (largest) on true
-- `offset 0` forces a lookup by oid, so that the query does not read every sequence.
cross join lateral (select * from pg_sequence where seqrelid = used.oid offset 0) as sequence
