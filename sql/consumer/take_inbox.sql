-- take_inbox: marks this session as one of the consumer $2 on the inbox $1, with a shared advisory
-- lock that lasts as long as the session. If a session has the mark of another consumer, nothing is
-- marked, and that session is returned.
select case
  -- Consumers that start together take turns. Otherwise both could be accepted.
  when pg_catalog.pg_advisory_xact_lock(inbox, 0) is not null then coalesce(
    (select pid from pg_catalog.pg_locks
     where locktype = 'advisory' and objsubid = 2 and classid = inbox::oid
       and objid not in (0, consumer::oid)
       and database = (
         select oid from pg_catalog.pg_database where datname = pg_catalog.current_database())
     limit 1),
    case when pg_catalog.pg_advisory_lock_shared(inbox, consumer) is null then 0 end)
end
from (
  select pg_catalog.hashtext('inboxd consumer of ' || $1) as inbox,
    pg_catalog.hashtext($2) | 1 as consumer
) as keys
