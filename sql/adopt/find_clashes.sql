-- find_clashes: some values of a key that the inbox has more than once, with their rows.
with clash (value) as materialized (
  select row({columns})::text from {inbox}
  where ({predicate}) and ({has_equal_nulls} or row({columns}) is not null)
  group by {columns} having count(*) > 1
  limit 5
)
select coalesce(json_agg(description), '[]') from (
  select left(format('%s in %s', row({columns})::text,
    string_agg(format('the message %s of %s', row({key}), inbox_day), ' and ' order by inbox_day)
  ), 1000)
  from {inbox}
  where exists (table clash) and row({columns})::text in (table clash) and ({predicate})
  group by row({columns})::text
) as clashes (description)
