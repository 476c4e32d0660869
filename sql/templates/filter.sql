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
where octet_length(together) < 7600;  -- a row must fit into a page

create index on {filter} (bucket);

-- Without statistics the guard's query would be a bitmap scan, which takes three times as long.
analyze {filter}
