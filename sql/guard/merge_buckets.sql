-- merge_buckets: what a bucket of a smaller filter keeps of the buckets that are merged into it.
-- This is a subquery of filter.sql. It has no row if one of those buckets has none.
select {distinct_segments}
from (
  select {merged_segments}
  from generate_series(new.bucket, {last_bucket_of_base}, {buckets}) as source
  cross join lateral ({read_source}) as kept
  having count(*) = {sources}
) as merged
