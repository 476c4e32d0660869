-- unique_keys: the unique indexes of a table, with their columns and conditions as SQL. They
-- include the plain indexes that a partition has instead of further keys.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
select
  (
    select string_agg(pg_get_indexdef(indexrelid, number, false), ', ' order by number)
    from generate_series(1, indnkeyatts) as number
  ) as columns,
  coalesce(pg_get_expr(indpred, indrelid), 'true') as predicate,
  coalesce((to_json(pg_index) ->> 'indnullsnotdistinct')::boolean, false) as has_equal_nulls,
  array(
    select attname from pg_attribute
    where attrelid = indrelid and attnum = any ((indkey::smallint[])[:indnkeyatts - 1])
  ) as column_names
from pg_index
join pg_class on pg_class.oid = indexrelid
where (indisunique or starts_with(relname, 'inboxd_serial_')) and indisvalid and indrelid =
  regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
