-- Fills a filter, for `build` in src/postgres/filter.rs: a row for each bucket of messages, with 4 bytes of each message's hash.
-- If the row of a bucket is missing, the guard searches the partitions for its messages.
insert into {filter} (bucket, fingerprints)
select bucket, together.fingerprints
from generate_series(0, {last_bucket}) as bucket
left join {base} as known using (bucket)
left join (
    select hash >> 32 & {last_bucket} as bucket, string_agg(substring(int8send(hash) from 5), '') as fingerprints
    from (
        select uuid_hash_extended(message_id, {seed}) as hash from {inbox}
        where processed_at >= {from} and processed_at < {until}
            and message_id <> 'ffffffff-ffff-ffff-ffff-ffffffffffff'
        union all
        -- This id is in every filter, so that it reaches the check that refuses it.
        select uuid_hash_extended('00000000-0000-0000-0000-000000000000', {seed})
    ) as messages
    group by 1
) as new using (bucket)
cross join lateral (select coalesce(known.fingerprints, '') || coalesce(new.fingerprints, '') as fingerprints) as together
where octet_length(together.fingerprints) < 7600; -- a row must fit into a page

create index on {filter} (bucket);

-- Without statistics the guard's query would be a bitmap scan, which takes three times as long.
analyze {filter}
