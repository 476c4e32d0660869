-- roles: for each table that is partitioned like an inbox, the roles that can insert into it or
-- that its inboxd policy names. src/service/inbox/facts/role.rs describes the fields.
with parent as materialized (
  select pg_class.*, array(
    select oid from pg_roles
    where strpos(
      col_description(pg_attribute.attrelid, pg_attribute.attnum), to_json(rolname)::text
    ) > 0
  ) as named_roles
  from pg_partitioned_table
  join pg_class on pg_class.oid = partrelid and not relispartition
  join pg_attribute on attrelid = partrelid and attnum = partattrs[0]
  join pg_type on pg_type.oid = atttypid
  where partstrat = 'r' and (attname = 'inbox_day' or 'uuid'::regtype in (atttypid, typbasetype))
),
-- The settings that new sessions start with.
setting as materialized (
  select setrole, setdatabase, split_part(pair, '=', 1) as name, split_part(pair, '=', 2) as value
  from pg_db_role_setting, unnest(setconfig) as pair
  where setdatabase in (0, (select oid from pg_database where datname = current_database()))
)
select parent.oid::bigint as parent, json_build_object(
  'name', rolname,
  'login_obstacles', array_remove(array[
    case when not role.rolcanlogin then 'no_login' end,
    case when role.rolconnlimit = 0 then 'no_connections' end,
    case when role.rolvaliduntil <= now() then 'expired_password' end
  ], null),
  'inheritance', case
    when current_setting('server_version_num')::int >= 160000 then 'per_grant'
    when role.rolinherit then 'on'
    else 'off'
  end,
  'may_connect', has_database_privilege(role.oid, current_database(), 'connect') is not false,
  'may_use_schema', has_schema_privilege(role.oid, parent.relnamespace, 'usage') is not false,
  'may_insert', has_table_privilege(role.oid, parent.oid, 'insert') is not false or (
    select bool_and(has_column_privilege(role.oid, attrelid, attnum, 'insert')) is true
    from pg_attribute
    where attrelid = parent.oid and attnum > 0 and attnotnull and not atthasdef and attidentity = ''
  ),
  'may_select', has_any_column_privilege(role.oid, parent.oid, 'select') is not false,
  'closed_sequences', array(
    select distinct seqrelid::regclass from pg_attrdef
    join pg_depend on classid = 'pg_attrdef'::regclass and objid = pg_attrdef.oid
    cross join lateral (select seqrelid from pg_sequence where seqrelid = refobjid offset 0) as used
    where adrelid = parent.oid and refclassid = 'pg_class'::regclass
      and not has_sequence_privilege(role.oid, seqrelid, 'usage, update')
  ),
  'is_under_row_security', row_security.applies,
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
  -- `offset 0` makes each step a lookup that can use the index of pg_auth_members. A join could
  -- read that whole table for each role. The membership in pg_database_owner has no row there.
  'groups', array(
    with recursive reached (oid) as (
      values (role.oid), ('pg_database_owner'::regrole::oid)
      union
      select roleid from reached
      cross join lateral (
        select roleid from pg_auth_members where member = reached.oid offset 0
      ) as membership
    )
    select pg_get_userbyid(reached.oid) from reached
    where reached.oid <> role.oid and not role.rolsuper
      and pg_has_role(role.oid, reached.oid, 'usage')
  ),
  -- The value of each setting that a new session of the role gets.
  'settings', array(
    select distinct on (name) json_build_object(
      'name', name, 'value', value,
      'role', case when setrole <> 0 then role.rolname end,
      'database', case when setdatabase <> 0 then current_database() end
    )
    from setting where setrole in (0, role.oid)
    order by name, setrole desc, setdatabase desc
  )
) as role
from parent
cross join pg_roles as role
cross join cast(
  parent.relrowsecurity and not role.rolbypassrls
  and not pg_has_role(role.oid, parent.relowner, 'usage') as boolean
) as row_security (applies)
-- A superuser may insert anywhere, so that privilege does not make it a consumer.
where role.oid = any (parent.named_roles || parent.relowner)
  or not role.rolsuper and role.rolname !~ '^pg_'
    and has_any_column_privilege(role.oid, parent.oid, 'insert')
  or role.rolcanlogin and not role.rolsuper and exists (
    select from unnest(parent.named_roles) as named where pg_has_role(role.oid, named, 'usage')
  )
order by role.rolname
