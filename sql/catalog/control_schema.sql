-- control_schema: its owner, its version and its tables. No row if it does not exist.
select
  json_build_object(
    'name', pg_get_userbyid(nspowner),
    'is_available', pg_has_role(session_user, nspowner, {set_role_privilege})
  ) as owner,
  substring(obj_description(oid, 'pg_namespace') from 'version ([0-9]+)')::bigint as version,
  array(
    select relname from pg_class
    where relname in ({tables}) and relnamespace = pg_namespace.oid and relkind = 'r'
  ) as tables,
  -- A restore creates the primary keys after it has loaded the rows.
  exists (select from pg_constraint where connamespace = pg_namespace.oid and contype = 'p')
    as has_keys
from pg_namespace
where nspname = 'inboxd'
