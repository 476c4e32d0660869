-- compare_key: compares the key in `saved_row` with the wanted one. The row has the column names of
-- its time, so a column that it lacks is found by its position, unless an earlier one was dropped.
-- If columns were renamed or dropped since, any row that has the key's values may be a copy.
select
  exists (select from json_to_record(saved_key) as stored ({columns}) where {matches}) as is_copy,
  may_be_copy
from (
  select
    json_object_agg(name, fields[coalesce(array_position(names, name), (
      select place from pg_attribute
      where attrelid = {inbox_oid} and attnum = place and attname = name
    ))]) as saved_key,
    bool_and(
      names <> (array[{present_names}])[:cardinality(names)] and value::text = any (fields::text[])
    ) as may_be_copy
  from (values {wanted}) as wanted (name, place, value), (
    -- A payload can have escapes that PostgreSQL stores but cannot parse, such as \u0000. A key has
    -- only those for control characters, which stay.
    select array_agg(key) as names, array_agg(value) as fields
    from json_each(
      regexp_replace(saved_row::text, '(\\\\|\\u00(?!00)[01].)|\\u....', '\1', 'g')::json
    )
  ) as saved
) as found
