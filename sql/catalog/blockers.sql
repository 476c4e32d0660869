-- blockers: the oldest sessions whose transactions use an inbox, its partitions or related tables.
select pid, application_name as application, usename as role, state, xact_start as since
from pg_stat_activity
where pid <> pg_backend_pid() and pid in (
  select pid from pg_locks
  where locktype = 'relation' and granted
    and database = (select oid from pg_database where datname = current_database())
    and relation in (
      select to_regclass(name) from unnest(array[{tables}]) as name
      union all
      select inhrelid from pg_inherits where inhparent = to_regclass({inbox})
    )
)
order by xact_start
limit 3
