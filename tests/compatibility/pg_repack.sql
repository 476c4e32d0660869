-- The uses of pg_repack.

$ psql "$DB" -c "create extension pg_repack"; pg_repack --parent-table inbox
-- concurrent

$ psql "$DB" -c "create extension pg_repack"; pg_repack -t {partition} --order-by topic
-- concurrent

$ psql "$DB" -c "create extension pg_repack"; pg_repack --parent-table inbox --only-indexes
-- concurrent
