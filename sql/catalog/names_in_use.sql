-- names_in_use: finds another table that already uses the names that an inbox needs in the schema
-- for partitions. Objects left behind by a dropped inbox are no conflict, because they are reused.
-- A table of saved rows is a conflict, unless the inbox has partitions under the same names.
--
--   set inboxd."table" = 'public.inbox';  -- the inbox, which need not exist yet
--   set inboxd.schema = 'inboxd_partitions';
--   set inboxd.owner = 'app';
with wanted as materialized (
  select name[2] as inbox,
    (select oid from pg_class
     where relname = name[2]::name and relnamespace = to_regnamespace(quote_ident(name[1])))
      as own,
    to_regnamespace(quote_ident(current_setting('inboxd.schema', true))) as schema
  from parse_ident(nullif(current_setting('inboxd.table', true), '')) as name
),
functions as materialized (
  select pg_proc.oid, proowner
  from wanted join pg_proc on pronamespace = schema and pronargs = 0 and proname = any (array[
    inbox || '_day', inbox || '_guard', inbox || '_keep_key', inbox || '_note_change',
    inbox || '_check_ctid'
  ]::name[])
),
-- Materialized, because the planner would otherwise compute this once for each table.
users as materialized (
  select adrelid as oid
  from functions
  join pg_depend on refclassid = 'pg_proc'::regclass and refobjid = functions.oid
  join pg_attrdef on classid = 'pg_attrdef'::regclass and pg_attrdef.oid = objid
  union all
  -- A dropped inbox leaves the trigger inboxd_change on its filters and detached partitions.
  select tgrelid
  from functions
  join pg_depend on refclassid = 'pg_proc'::regclass and refobjid = functions.oid
  join pg_trigger on classid = 'pg_trigger'::regclass and pg_trigger.oid = objid
  where tgname <> 'inboxd_change'
  union all
  select coalesce(inhparent, pg_class.oid)
  from wanted
  join pg_class on relnamespace = schema
  left join pg_inherits on inhrelid = pg_class.oid
  where relkind in ('r', 'p') and starts_with(relname, inbox) and (
    substr(relname, length(inbox) + 1) = '_adopted'
    or substr(relname, length(inbox) + 1) ~ '^(_[0-9]+){3}$' and relispartition
    or substr(relname, length(inbox) + 1) ~ '^_held_[0-9]{8}$' and not exists (
      select from pg_inherits as link join pg_class as partition on partition.oid = link.inhrelid
      where link.inhparent = own and partition.relnamespace = schema
        and starts_with(partition.relname, inbox || '_')
    )
  )
)
select format('%s.%I', relnamespace::regnamespace, relname) as name
from wanted, users join pg_class using (oid)
where not relispartition and oid is distinct from own
union all
-- The inbox's owner cannot replace a function that belongs to another role.
select format('the role %s', proowner::regrole) from functions
where not pg_has_role(current_setting('inboxd.owner', true), proowner, 'usage')
union all
-- Adoption moves a table and its indexes into that schema, so the index names must be free too.
select taken.oid::regclass::text
from wanted
join pg_index on indrelid = own
join pg_class as index on index.oid = indexrelid and index.relnamespace <> schema
join pg_class as taken on taken.relname = index.relname and taken.relnamespace = schema
limit 1
