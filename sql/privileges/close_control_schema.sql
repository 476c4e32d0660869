-- close_control_schema: revokes what share_control_schema.sql has granted to a former reader of an
-- inbox, unless it can read the partitions of another. inboxd grants a reader `select` on all
-- tables and nothing else, so any other set of privileges is an owner's or a DBA's, and stays.
do $body$
declare
  reader constant oid := coalesce((select oid from pg_roles where rolname = {role_name}), 0);
begin
  if (
    select every(array['SELECT'] = array(
      select privilege_type from aclexplode(relacl) where grantee = reader
    ))
    from pg_class where relnamespace = 'inboxd'::regnamespace and relkind = 'r'
  ) and not exists (
    with other as (
      select table_oid, name from inboxd.partitions
      where inbox in (select id from inboxd.inboxes) and inbox <> {inbox}
    )
    select from pg_class cross join aclexplode(relacl)
    where relispartition and grantee = reader and privilege_type = 'SELECT' and (
      -- A rename keeps the oid, and a restore keeps the name.
      oid in (select table_oid from other) or oid::regclass::text in (select name from other)
    )
  ) then
    revoke select on all tables in schema inboxd from {role} cascade;
  end if;
end $body$
