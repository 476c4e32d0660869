-- fill_missing: gives rows without a time the current one, so that they are remembered longest, and rows without a topic an empty one.
-- A message that is delivered again waits while its row is locked, so each transaction changes a few pages.
do $body$
declare
    last_page bigint := greatest(
        pg_relation_size({name}), (select max(pg_relation_size(relid)) from pg_partition_tree({name}))
    ) / current_setting('block_size')::integer;
begin
    for page in 0 .. last_page by 32 loop
        update {table} set topic = coalesce(topic, ''), processed_at = coalesce(processed_at, now())
        where (topic is null or processed_at is null)
            and ctid >= format('(%s,0)', page)::tid and ctid < format('(%s,0)', page + 32)::tid;
        commit;
    end loop;
end
$body$
