-- control_schema: the owner, version and objects of the schema inboxd. No row if it does not exist.
select
  json_build_object(
    'name', pg_get_userbyid(nspowner),
    'is_available', pg_has_role(session_user, nspowner, case
      when current_setting('server_version_num')::int < 160000 then 'member' else 'set'
    end)
  ) as owner,
  coalesce(starts_with(comment, 'Managed by inboxd'), false) as is_marked,
  substring(comment from '"version": ?([0-9]+)')::bigint as version,
  array(
    select relname from pg_depend join pg_class on pg_class.oid = objid and relkind = 'r'
    where refclassid = 'pg_namespace'::regclass and refobjid = pg_namespace.oid
      and classid = 'pg_class'::regclass
  ) as tables,
  array(
    select format('%s(%s)', proname, oidvectortypes(proargtypes))
    from pg_depend join pg_proc on pg_proc.oid = objid
    where refclassid = 'pg_namespace'::regclass and refobjid = pg_namespace.oid
      and classid = 'pg_proc'::regclass
  ) as functions,
  -- A restore creates these keys after loading the rows, but before most other keys and indexes.
  exists (select from pg_constraint where connamespace = pg_namespace.oid and contype = 'p')
    as has_keys
from pg_namespace, obj_description(pg_namespace.oid, 'pg_namespace') as comment
where nspname = 'inboxd'
