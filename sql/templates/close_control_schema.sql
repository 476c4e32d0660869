-- close_control_schema: takes back what default privileges have granted on the new parts of the
-- control schema. Older parts keep the grants that somebody has made on purpose.
do $body$
declare
  granted record;
begin
  for granted in
    select distinct kind, name, grantee
    from (
      select 'table', oid::regclass::text, relowner, relacl from pg_class
      where relnamespace = 'inboxd'::regnamespace and xmin = pg_current_xact_id()::xid
      union all
      select 'schema', 'inboxd', nspowner, nspacl from pg_namespace
      where nspname = 'inboxd' and {is_new}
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
