-- roles: a part of tables.sql. The roles that can insert into `parent`, or that its policy names.
select json_build_object(
  'name', rolname,
  'can_log_in', rolcanlogin and rolconnlimit <> 0 and (rolvaliduntil > now()) is not false,
  'may_connect', has_database_privilege(role.oid, current_database(), 'connect') is not false,
  'may_use_schema', has_schema_privilege(role.oid, parent.relnamespace, 'usage') is not false,
  'may_insert', has_table_privilege(role.oid, parent.oid, 'insert') is not false or (
    select bool_and(has_column_privilege(role.oid, attrelid, attnum, 'insert')) is true
    from pg_attribute
    where attrelid = parent.oid and attnum > 0 and attnotnull and not atthasdef and attidentity = ''
  ),
  'may_select', has_any_column_privilege(role.oid, parent.oid, 'select') is not false,
  'closed_sequences', array(
    select oid::regclass from sequences
    where of_table = parent.oid and not is_identity
      and not has_sequence_privilege(role.oid, oid, 'usage, update')
  ),
  'is_under_row_security', is_under_row_security,
  'insert_policies', array(
    select json_build_object('name', polname, 'is_permissive', polpermissive, 'may_pass', may_pass)
    from pg_policy
    cross join coalesce(polwithcheck, polqual) as condition
    cross join cast(case
      when condition::text like '_CONST %' then pg_get_expr(condition, 0) = 'true'
      else condition is not null or not polpermissive
    end as boolean) as may_pass
    where polrelid = parent.oid and polcmd in ('a', '*') and exists (
      select from unnest(polroles) as named where named = 0 or pg_has_role(role.oid, named, 'usage')
    )
  ),
  'groups', array(
    select rolname from pg_roles as other
    where other.oid = any (parent.named_roles) and not role.rolsuper
      and pg_has_role(role.oid, other.oid, 'usage')
  ),
  -- The value of each setting that a new session of the role gets.
  'settings', array(
    select distinct on (name) json_build_object(
      'name', name, 'value', value,
      'role', case when setrole <> 0 then rolname end,
      'database', case when setdatabase <> 0 then current_database() end,
      'is_server_wide', setrole is null
    )
    from setting where coalesce(setrole, 0) in (0, role.oid)
    order by name, setrole desc nulls last, setdatabase desc
  )
)
from pg_roles as role
cross join cast(
  parent.relrowsecurity and not rolbypassrls
  and not pg_has_role(role.oid, parent.relowner, 'usage') as boolean
) as is_under_row_security
where role.oid = any (parent.named_roles || parent.relowner)
  or (rolname = session_user or not rolsuper and rolname !~ '^pg_')
    and has_any_column_privilege(role.oid, parent.oid, 'insert')
  or rolcanlogin and not rolsuper and exists (
    select from unnest(parent.named_roles) as named where pg_has_role(role.oid, named, 'usage')
  )
order by rolname
