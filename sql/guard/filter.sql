-- filter: fills the filter table with one row per hash bucket, holding 4 bytes of each message's
-- hash. An overfull bucket gets no row, and the guard then searches the partitions instead.
insert into {filter} (bucket, fingerprints)
select bucket, together
from generate_series(0, {last_bucket}) as bucket
left join {base} as known using (bucket)
left join (
  select
    hash & {last_bucket} as bucket,
    string_agg(substring(int8send(hash) for 4), '') as fingerprints
  from (
    select {hash} as hash from {inbox} as stored where inbox_day >= {from} and inbox_day < {until}
  ) as messages
  group by 1
) as added using (bucket)
cross join byteacat(coalesce(known.fingerprints, ''), coalesce(added.fingerprints, '')) as together
where case
  when octet_length(together) >= 7600 then false  -- a row must fit into a page
  when bucket = 0 or bucket % 1024 > 0 then true
  -- Throttle the build, because a burst of WAL delays every other commit. A pause after about 500
  -- kB limits it to about 25 MB/s. All pauses together take at most 120 s.
  else pg_sleep(least(0.02, 120.0 * 1024 / ({last_bucket} + 1))) is not null
end;

create index on {filter} (bucket);

-- Without statistics the guard's query would be a bitmap scan, which takes three times as long.
analyze {filter}
