-- connections: how many connections the server allows to ordinary roles, and how many are in use.
-- The column backend_type is hidden for the sessions of other roles, so the query counts the
-- processes that have a database and a role. That includes parallel workers.
select
  current_setting('max_connections')::int
    - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0)  -- since PostgreSQL 16
    as allowed,
  count(*) as used,
  count(*) filter (where application_name = 'inboxd') as used_by_inboxd
from pg_stat_get_activity(null)
where datid is not null and usesysid is not null
