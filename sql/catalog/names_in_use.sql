-- names_in_use: finds another table that already uses the names that an inbox needs in the schema
-- for partitions. Objects left behind by a dropped inbox are no conflict, because they are reused.
--
--   set inboxd.table = 'public.inbox';  -- the inbox, which need not exist yet
--   set inboxd.schema = 'inboxd_partitions';
with wanted as (
  select name[1] as inbox_schema, name[2] as inbox, current_setting('inboxd.schema', true) as schema
  from parse_ident(nullif(current_setting('inboxd.table', true), '')) as name
)
select format('%s.%I', relnamespace::regnamespace, relname) as name
from wanted, pg_class
where not relispartition and (relnamespace::regnamespace::text, relname::text)
  <> (quote_ident(inbox_schema), inbox) and oid in (
  select adrelid
  from pg_proc
  join pg_namespace on pg_namespace.oid = pronamespace
  join pg_depend on refclassid = 'pg_proc'::regclass and refobjid = pg_proc.oid
  join pg_attrdef on classid = 'pg_attrdef'::regclass and pg_attrdef.oid = objid
  where nspname = schema and proname = inbox || '_day'
  union all
  select coalesce(inhparent, pg_class.oid)
  from pg_class
  join pg_namespace on pg_namespace.oid = relnamespace
  left join pg_inherits on inhrelid = pg_class.oid
  where nspname = schema and relkind in ('r', 'p') and starts_with(relname, inbox) and (
    substr(relname, length(inbox) + 1) = '_adopted'
    or substr(relname, length(inbox) + 1) ~ '^(_[0-9]+){3}$' and relispartition
  )
)
union all
-- Adoption moves a table and its indexes into that schema, so the index names must be free too.
select taken.oid::regclass::text
from wanted
cross join pg_indexes
join pg_class taken on relname = indexname and relnamespace = to_regnamespace(quote_ident(schema))
where schemaname = inbox_schema and tablename = inbox and schemaname <> schema
limit 1
