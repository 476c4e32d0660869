-- filter: fills a new filter table with the segments that it keeps of the previous filter, and with
-- 4 bytes of the hash of each message that it adds. src/service/inbox/filter.rs has the layout.
--
-- An overfull bucket gets no row, and the guard then searches the partitions instead. The join is
-- an inner join, so that such a bucket stays missing in every copy.
set local enable_hashagg = off;  -- one sort needs less temporary space, and orders the buckets

-- With the default of 4 MB, a large sort would write and read its temporary files several times.
select set_config('work_mem', greatest(
  pg_size_bytes(current_setting('work_mem')),
  least(pg_size_bytes(current_setting('maintenance_work_mem')), pg_size_bytes('64MB'))
) / 1024 || 'kB', true);

insert into {filter} (bucket, fingerprints)
select bucket, new_bucket
from (
  select bucket, {added_fingerprints}
  from (
    select (hash & {last_bucket})::integer, inbox_day, substring(int8send(hash) for 4)
    from (select {hash} as hash, inbox_day from {inbox} as stored where {is_added}) as messages
    union all
    select generate_series(0, {last_bucket}), null, null
  ) as fingerprints (bucket, inbox_day, fingerprint)
  group by bucket
) as new
-- With `offset 0`, the previous filter is read bucket by bucket, and is neither hashed nor sorted.
cross join lateral (
  select {new_bucket} as new_bucket
  from (
    select {new_segments}
    from (
      {kept_segments}
    ) as kept
    offset 0
  ) as segments
  offset 0
) as copied
where case
  when bucket is null then false  -- a key with a null has no hash, and is never a duplicate
  when octet_length(new_bucket) >= 7600 then false  -- a row must fit into a page
  when not {is_throttled} or bucket = 0 or bucket % 1024 > 0 then true
  -- Throttle the build to about 25 MB/s, because a burst of WAL delays every other commit. This
  -- bucket stands for the last 1,024, each of which has about 60 bytes of overhead.
  else pg_sleep((octet_length(new_bucket) + 60) * 1024 / 25e6) is not null
end;

create index on {filter} (bucket);

-- Without statistics the guard's query would be a bitmap scan, which takes three times as long.
analyze {filter}
