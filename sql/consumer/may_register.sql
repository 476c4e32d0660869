-- may_register: whether the table inboxd.consumers exists, and this role may use it.
select exists (
  select from pg_catalog.pg_class
  where relname = 'consumers' and relnamespace = pg_catalog.to_regnamespace('inboxd')
    and pg_catalog.has_schema_privilege(relnamespace, 'usage')
    and pg_catalog.has_table_privilege(oid, 'select')
    and pg_catalog.has_table_privilege(oid, 'insert')
)
