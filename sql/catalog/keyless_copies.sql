-- keyless_copies: the tables that use an inbox's default for inbox_day, and store rows without a
-- unique key for their messages, as after `create table copy (like inbox including all)`.
--
-- A unique index counts if it has a column of the inbox's message key, or if the copy has no such
-- column. It must have no other column that the server fills, such as inbox_day or a serial id,
-- because that accepts the same message again.
--
-- A partitioned table is judged by its partitions, so an archive of an inbox's partitions has keys.
-- This query must never wait for a lock. `offset 0` makes each step a lookup in an index.
with recursive day_function as materialized (
  select objoid as oid from pg_description
  where objoid >= 16384 and classoid = 'pg_proc'::regclass
    and starts_with(description, 'Managed by inboxd')
    and (select proname ~ '_day$' from pg_proc where oid = objoid)
),
tree (copy, oid, message_key) as (
  -- The guard's signature begins as in "public.inbox (tenant, id) of (".
  select adrelid, adrelid, array(
    select string_to_table(translate(
      substring(obj_description(guard.oid, 'pg_proc') from '"signature":".*? \((.*?)\) of \('),
      '\"', ''), ', ')
    from pg_proc as day join pg_proc as guard using (pronamespace)
    where day.oid = day_function.oid and guard.proname = (left(day.proname, -3) || 'guard')::name
  )
  from day_function
  cross join lateral (
    select objid from pg_depend
    where refclassid = 'pg_proc'::regclass and refobjid = day_function.oid
      and classid = 'pg_attrdef'::regclass
    offset 0
  ) as dependency
  cross join lateral (select adrelid, adnum from pg_attrdef where oid = objid offset 0) as used
  where (select not relispartition and relpersistence <> 't' from pg_class where oid = adrelid)
    and (select attname = 'inbox_day' from pg_attribute where attrelid = adrelid and attnum = adnum)
    -- An inbox or a former inbox has the guard trigger, and a table in an adoption has the check.
    and not exists (
      select from pg_trigger where tgrelid = adrelid and tgname = 'inboxd_guard'
      union all
      select from pg_constraint where conrelid = adrelid and conname = 'inboxd_adopt'
      offset 0
    )
  union all
  select copy, inhrelid, message_key
  from tree, lateral (select inhrelid from pg_inherits where inhparent = tree.oid offset 0) as child
)
select distinct (
  select format('%s.%I', relnamespace::regnamespace, relname) from pg_class where oid = copy
) as name
from tree
where (select relkind = 'r' from pg_class where oid = tree.oid) and not exists (
  select from pg_index
  where indrelid = tree.oid and indisunique and indisvalid and indpred is null and (
    select (bool_or(is_indexed and is_key) or not bool_or(is_key) or indexprs is not null)
      and not bool_or(is_indexed and is_filled and not is_key)
    from (
      select attname = any (message_key) as is_key, atthasdef or attidentity <> '' as is_filled,
        attname in (
          select attname from pg_attribute
          where attrelid = indrelid and attnum = any ((indkey::smallint[])[:indnkeyatts - 1])
        ) as is_indexed
      from pg_attribute where attrelid = copy
    ) as of_copy
  )
  offset 0
)
order by name
