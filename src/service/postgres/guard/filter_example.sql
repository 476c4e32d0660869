-- An example of the insert in sql/guard/filter.sql. A test in filter.rs keeps it current.
--
-- The old filter has the segments of 17 and 18 December. The new one leaves out the first, keeps
-- the second as its segment 0, and adds the messages of 19 December as its segment 1.
insert into "days"."inbox_filter_2" (bucket, fingerprints)
select bucket, new_bucket
from (
  select bucket,
    -- added_fingerprints
    coalesce(string_agg(fingerprint, '') filter (
      where inbox_day >= '2026-12-19'::pg_catalog.date and inbox_day < '2026-12-20'::pg_catalog.date
    ), '') as "added_1"
  from (
    select (hash & 1023)::integer, inbox_day, substring(int8send(hash) for 4)
    from (
      select pg_catalog.uuid_hash_extended(stored."message_id", 0) as hash, inbox_day
      from "public"."inbox" as stored
      where inbox_day >= '2026-12-19'::pg_catalog.date and inbox_day < '2026-12-20'::pg_catalog.date
    ) as messages
    union all
    select generate_series(0, 1023), null, null
  ) as fingerprints (bucket, inbox_day, fingerprint)
  group by bucket
) as new
cross join lateral (
  -- new_bucket
  select "segment_0" || "segment_1" || int2send(least(octet_length("segment_0"), 32767)::int2)
    as new_bucket
  from (
    -- new_segments
    select "kept_0" as "segment_0", "added_1" as "segment_1"
    from (
      -- kept_segments
      select substring(fingerprints from ends[2] + 1 for (ends[3] - ends[2])) as "kept_0"
      from (
        -- segment_ends
        select fingerprints, array[
          0,
          get_byte(fingerprints, octet_length(fingerprints) - 2) * 256
            + get_byte(fingerprints, octet_length(fingerprints) - 2 + 1),
          octet_length(fingerprints) - 2
        ] as ends
        from "days"."inbox_filter_1" as base where base.bucket = new.bucket & 1023 offset 0
      ) as known
    ) as kept
    offset 0
  ) as segments
  offset 0
) as copied
where case
  when bucket is null then false
  when octet_length(new_bucket) >= 7600 then false
  when not true or bucket = 0 or bucket % 1024 > 0 then true
  else pg_sleep((octet_length(new_bucket) + 60) * 1024 / 25e6) is not null
end;
