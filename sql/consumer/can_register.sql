-- can_register: whether this role may call inboxd.register_consumer. No row if it does not exist.
select pg_catalog.has_schema_privilege(pronamespace, 'usage')
  and pg_catalog.has_function_privilege(oid, 'execute')
from pg_catalog.pg_proc
where proname = 'register_consumer' and pronamespace = pg_catalog.to_regnamespace('inboxd')
