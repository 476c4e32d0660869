-- locked: the tables and sequences that cannot be opened without waiting.
select coalesce((select indrelid from pg_index where indexrelid = relation), relation) as oid
from pg_locks
where locktype = 'relation'
  and database = (select oid from pg_database where datname = current_database())
  and case mode
    when 'AccessExclusiveLock' then true
    when 'ShareRowExclusiveLock' then exists (select from pg_sequence where seqrelid = relation)
  end
