-- restore_clients: the pid and the program of each session that may be restoring this database.
-- Any role can see these columns of any session, unlike `state` and `query`.
select array(
  select json_build_array(activity.pid, activity.application_name)
  from pg_stat_activity as activity
  where activity.datname = current_database() and case activity.application_name
    when 'pg_restore' then true
    -- People leave psql open, so it counts only while it is working.
    when 'psql' then activity.backend_xid is not null or activity.backend_xmin is not null
  end
  order by activity.pid
)
