-- revoke_all: revokes all privileges on the given objects from every role but the owner, including
-- those that came from `alter default privileges`. It spares a schema that is not empty, which
-- `create schema if not exists` has found instead of creating it.
do $body$
declare
  granted record;
begin
  for granted in
    select distinct kind, name, grantee
    from (
      select 'table', oid::regclass::text, relowner, relacl
      from pg_class where oid = any ({relations}::regclass[])
      union all
      select 'function', oid::regprocedure::text, proowner,
        coalesce(proacl, acldefault('f', proowner))
      from pg_proc where oid = to_regprocedure({function})
      union all
      select 'schema', quote_ident(nspname), nspowner, nspacl
      from pg_namespace where nspname = {schema} and not exists (
        select from pg_depend
        where refclassid = 'pg_namespace'::regclass and refobjid = pg_namespace.oid
          and deptype = 'n'
      )
    ) as object (kind, name, owner, acl), aclexplode(acl)
    where grantee <> owner
  loop
    execute format(
      'revoke all on %s %s from %s cascade', granted.kind, granted.name,
      case granted.grantee when 0 then 'public' else granted.grantee::regrole::text end
    );
  end loop;
end
$body$
