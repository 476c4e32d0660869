-- close_schema: revokes a former reader's usage of the partitions' schema, unless the role has
-- another reason to use it: it may create objects there, it has a grant on a table or a function
-- there, or it can read a table there that is not inboxd's.
do $body$
declare
  reader constant oid := coalesce((select oid from pg_roles where rolname = {role_name}), 0);
  closed constant oid := (select oid from pg_namespace where nspname = {schema_name});
begin
  if not has_schema_privilege({role_name}, closed, 'create') and not exists (
    select from pg_class
    where relnamespace = closed and relkind not in ('i', 'I', 'c') and (
      reader in (select grantee from aclexplode(relacl))
      or has_any_column_privilege({role_name}, oid, 'select')
        and coalesce(obj_description(oid, 'pg_class'), '') !~ 'Managed by inboxd'
    )
    union all
    select from pg_proc, aclexplode(proacl)
    where pronamespace = closed and grantee = reader and reader <> 0
  ) then
    revoke usage on schema {schema} from {role};
  end if;
end $body$
