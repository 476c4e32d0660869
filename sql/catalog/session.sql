-- session: this session's backend process, whether it is read-only, and its login role's rights.
select
  pg_backend_pid() as pid,
  clock_timestamp() as connected_at,
  is_read_only,
  current_setting('citus.version', true) is not null as has_citus,
  json_build_object(
    'name', session_user,
    'default_role', current_user,
    'is_superuser', exists (
      select from pg_roles where rolsuper and pg_has_role(session_user, oid, 'member')
    ),
    'may_create_temporary_functions', not is_read_only and (
      current_setting('is_superuser')::boolean
      or has_database_privilege('public', current_database(), 'temporary')
    )
  ) as login
from cast(current_setting('transaction_read_only') as boolean) as is_read_only
