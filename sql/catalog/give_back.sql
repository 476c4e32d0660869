-- give_back: the statements that make a partition ready to take the place of its inbox, because a
-- migration of the inbox does not reach these parts of a partition. They refer to the table by the
-- name of the inbox, which it has by then. definitions.sql has the statements that follow them.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
with inbox as (
  select oid, oid::regclass as name, relnamespace::regnamespace as schema,
    (select min(inhrelid) from pg_inherits where inhparent = oid) as partition_oid
  from pg_class where oid =
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
),
inherited_index as (
  select indexrelid as oid, relname as name
  from inbox
  join pg_index on indrelid = partition_oid
  join pg_inherits on inhrelid = indexrelid
  join pg_class on pg_class.oid = inhparent
),
inherited_constraint as (
  select wanted.*, own.oid as own_oid, own.conname as own_name, own.convalidated as is_own_valid
  from inbox
  join pg_constraint as wanted on wanted.conrelid = inbox.oid
  join pg_constraint as own on own.conrelid = partition_oid and own.contype = wanted.contype
    and (own.conparentid = wanted.oid or own.contype <> 'f' and own.conname = wanted.conname
      -- pg_upgrade to PostgreSQL 18 names each not-null constraint after its own table.
      or own.contype = 'n' and pg_get_constraintdef(own.oid) = pg_get_constraintdef(wanted.oid)
        and pg_get_constraintdef(own.oid) <> 'NOT NULL inbox_day')
),
inherited_column as (
  select wanted.attname as name, wanted.attstorage, wanted.attcompression,
    pg_get_expr(wanted_default.adbin, inbox.oid) as expression,
    pg_get_expr(wanted_default.adbin, inbox.oid)
      is distinct from pg_get_expr(own_default.adbin, partition_oid) and wanted.attgenerated = ''
      as has_other_default,
    own.attstorage <> wanted.attstorage as has_other_storage,
    own.attcompression <> wanted.attcompression as has_other_compression,
    own.attstattarget >= 0 as has_statistics_target,
    own.attoptions::text ~ 'n_distinct' as has_options,
    col_description(partition_oid, own.attnum) is not null as has_comment
  from inbox
  join pg_attribute as wanted on wanted.attrelid = inbox.oid
  join pg_attribute as own on own.attrelid = partition_oid and own.attname = wanted.attname
  left join pg_attrdef as wanted_default
    on wanted_default.adrelid = inbox.oid and wanted_default.adnum = wanted.attnum
  left join pg_attrdef as own_default
    on own_default.adrelid = partition_oid and own_default.adnum = own.attnum
  where wanted.attnum > 0 and not wanted.attisdropped and wanted.attname <> 'inbox_day'
)
select
  array(
    select json_build_object('from', oid::regclass, 'to', name) from inherited_index
  ) as index_names,
  array(
    select format('alter table %s alter %I %s', inbox.name, inherited_column.name, change)
    from inherited_column, unnest(array[
      case when has_other_default then coalesce('set default ' || expression, 'drop default') end,
      case when has_other_storage then 'set storage ' || case attstorage
        when 'p' then 'plain' when 'e' then 'external' when 'm' then 'main' else 'extended'
      end end,
      case when has_other_compression then 'set compression ' || case attcompression
        when 'p' then 'pglz' when 'l' then 'lz4' else 'default'
      end end,
      case when has_statistics_target then 'set statistics -1' end,
      case when has_options then 'reset (n_distinct, n_distinct_inherited)' end
    ]) as change
    where change is not null
    union all
    select format('comment on column %s.%I is null', inbox.name, inherited_column.name)
    from inherited_column where has_comment
    union all
    select format('comment on index %s.%I is null', schema, inherited_index.name)
    from inherited_index where obj_description(oid, 'pg_class') is not null
    union all
    select format('alter index %s.%I alter %s set statistics -1', schema, inherited_index.name,
      attnum)
    from inherited_index join pg_attribute on attrelid = oid where attstattarget >= 0
    union all
    select format('comment on constraint %I on %s is null', own_name, inbox.name)
    from inherited_constraint where obj_description(own_oid, 'pg_constraint') is not null
    union all
    select format('alter table %s rename constraint %I to %I', inbox.name, own_name, conname)
    from inherited_constraint where contype in ('f', 'n') and own_name <> conname
    union all
    -- A partition that was created after a check is `not valid` has a valid copy of it.
    select format('alter table %s drop constraint %I, add constraint %2$I %s',
      inbox.name, conname, pg_get_constraintdef(oid))
    from inherited_constraint where contype in ('c', 'n') and is_own_valid and not convalidated
  ) as statements
from inbox
