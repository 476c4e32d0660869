-- yield_to_dump: fails if pg_dump has locked the table or its inbox, because a parallel dump aborts
-- when somebody queues for an exclusive lock. A session that reads a partition without locking the
-- inbox is treated as a dump too.
do $body$ begin
  if exists (
    select from pg_locks
    join pg_stat_activity using (pid)
    where relation in ({table}::regclass, {inbox}::regclass) and datname = current_database()
      and pid <> pg_backend_pid() and application_name <> 'inboxd'
    group by pid, application_name
    having application_name = 'pg_dump'
      or bool_and(relation <> {inbox}::regclass and mode = 'AccessShareLock')
  ) then
    raise lock_not_available using message = format('%s is being dumped', {table}::regclass);
  end if;
end $body$
