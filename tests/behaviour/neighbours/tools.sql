-- The programs of a DBA, and the statements of cleanup jobs and backfills.

vacuum full inbox

vacuum (freeze, analyze) inbox

$ vacuumdb --full --dbname "$DB" $(psql "$DB" -Atc "select '-t ' || oid::regclass from pg_class
    where relname like 'inbox%' and relkind = 'r'")

create index by_time on inbox (processed_at); cluster inbox using by_time
-- refused: cannot cluster a partitioned table
-- refused only by: 14

reindex table inbox

reindex table concurrently inbox
-- concurrent

$ reindexdb --concurrently --dbname "$DB"
-- concurrent

$ pg_dump "$DB" >/dev/null

$ pg_dump "$DB" --serializable-deferrable --format custom >/dev/null
-- concurrent

delete from inbox where ctid in (select ctid from inbox where topic = 'test' limit 50)
-- refused: the same ctid can match

update inbox set topic = 'done' where ctid in (select ctid from inbox limit 50)
-- refused: the same ctid can match

delete from inbox where (tableoid, ctid) in (select tableoid, ctid from inbox where topic = 'old')

update inbox set message_id = gen_random_uuid() where message_id = md5('1')::uuid
-- refused: the message key cannot be updated

$ psql "$DB" -v ON_ERROR_STOP=1 -c "set session_replication_role = replica" \
    -c "insert into inbox (message_id, topic) values (gen_random_uuid(), 'loaded')"

$ psql "$DB" -v ON_ERROR_STOP=1 -c "set session_replication_role = replica" \
    -c "copy inbox (message_id, topic) from program 'echo $(printf %032d 1),loaded' csv"
-- problems: guard
