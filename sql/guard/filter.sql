-- filter: a row for each bucket of messages, with 4 bytes of each message's hash. If the row of a
-- bucket is missing, the guard searches the partitions for its messages.
insert into {filter} (bucket, fingerprints)
select bucket, together
from generate_series(0, {last_bucket}) as bucket
left join {base} as known using (bucket)
left join (
  select
    hash >> 32 & {last_bucket} as bucket,
    string_agg(substring(int8send(hash) from 5), '') as fingerprints
  from (
    select {hash} as hash from {inbox} as stored where inbox_day >= {from} and inbox_day < {until}
  ) as messages
  group by 1
) as added using (bucket)
cross join byteacat(coalesce(known.fingerprints, ''), coalesce(added.fingerprints, '')) as together
where case
  when octet_length(together) >= 7600 then false  -- a row must fit into a page
  when bucket = 0 or bucket % 1024 > 0 then true
  -- Each commit waits for all WAL before it, so a burst delays inserts. A pause after about 500 kB
  -- keeps the filter near 25 MB/s. All pauses together take at most 120 s of the statement's time.
  else pg_sleep(least(0.02, 120.0 * 1024 / ({last_bucket} + 1))) is not null
end;

create index on {filter} (bucket);

-- Without statistics the guard's query would be a bitmap scan, which takes three times as long.
analyze {filter}
