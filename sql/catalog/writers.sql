-- writers: the transactions that have written to an inbox or are about to. It takes no lock.
select distinct virtualtransaction as id, pid is null as is_prepared
from pg_locks
where locktype = 'relation' and mode = 'RowExclusiveLock' and granted
  and database = (select oid from pg_database where datname = current_database())
  and (
    relation = {inbox}::regclass
    or relation in (select inhrelid from pg_inherits where inhparent = {inbox}::regclass)
  )
