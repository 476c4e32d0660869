-- yield_to_dump: fails if pg_dump has locked the table or its inbox, because a parallel dump aborts
-- when somebody queues for an exclusive lock. A session that reads a partition without locking the
-- inbox is treated as a dump too.
do $body$ begin
  if exists (
    select from pg_locks as lock
    join pg_stat_activity as activity on activity.pid = lock.pid
    where lock.relation in ({table}::regclass, {inbox}::regclass)
      and activity.datname = current_database()
      and activity.pid <> pg_backend_pid() and activity.application_name <> 'inboxd'
    group by activity.pid, activity.application_name
    having activity.application_name = 'pg_dump'
      or bool_and(lock.relation <> {inbox}::regclass and lock.mode = 'AccessShareLock')
  ) then
    raise lock_not_available using message = format('%s is being dumped', {table}::regclass);
  end if;
end $body$
