-- publications: each publication with its tables and schemas. They are read from pg_depend, because
-- pg_publication_tables waits for locks, and PostgreSQL 14 has no catalog for the schemas.
select
  pubname as name,
  puballtables as is_for_all_tables,
  pubviaroot as is_via_root,
  pubinsert and not pubdelete as omits_deletes,
  coalesce(tables, '{}') as tables,
  array(
    select prrelid::bigint from pg_publication_rel as member
    where prpubid = pg_publication.oid and to_json(member) ->> 'prattrs' is not null
  ) as tables_with_column_list,
  coalesce(schemas, '{}') as schemas
from pg_publication
cross join lateral (
  select
    array_agg(member.refobjid::bigint) filter (where member.refclassid = 'pg_class'::regclass)
      as tables,
    array_agg(nspname) filter (where member.refclassid = 'pg_namespace'::regclass) as schemas
  from pg_depend as entry
  join pg_depend as member using (classid, objid)
  left join pg_namespace on pg_namespace.oid = member.refobjid
  where entry.refclassid = 'pg_publication'::regclass and entry.refobjid = pg_publication.oid
) as members
order by pubname
