-- star_kinds: the part of breaking_kinds.sql that follows the new column inbox_day through each `*`
-- of `step`. The column breaks the statement only if it reaches an insert or a fixed result.
with recursive
-- Each `with` query, and the main query, which has no name. Their parentheses are emptied.
query (name, text) as (
  select name, regexp_replace(unwrapped, '\(' || balanced || '\)', '()', 'g')
  from concat(' (\w+) (?:\([^()]*\) )?as (?:not )?(?:materialized )?\((', balanced, ')\)')
    as with_query
  cross join lateral (
    select parts[1], parts[2] from regexp_matches(step, with_query, 'g') as parts
    union all
    select null, regexp_replace(step, with_query, ' ()', 'g')
  ) as whole (name, text)
  -- Three other ways to write `select * from …`.
  cross join regexp_replace(text, '(^|\)| into \S+) table ', '\1 select * from ') as selecting
  cross join regexp_replace(
    selecting, '\S*populate_record\w* \( \S+ :: inboxd_table ', 'inboxd_table ( '
  ) as populated
  cross join regexp_replace(populated, '( into \S+ (?:\([^()]*\) )?)\( select ', '\1select ')
    as unwrapped
),
-- Each list of columns, with the tables that it reads. It is the result of its query, unless it
-- supplies the rows for an insert into `target`.
list (name, target, columns, tables) as (
  select name, substring(text from ' insert into (\S+(?: \(\))?)'),
    split_part(branch, ' from ', 1), substring(branch from ' from (.*)')
  from query, unnest((string_to_array(split_part(text, ' returning ', 1), ' select '))[2:]) branch
  union all
  select name, null, split_part(text, ' returning ', 2),
    substring(text from ' (?:into|update|delete from) (\S+ (?:as )?\S+)')
  from query
),
-- The tables and queries from which a list takes all columns.
star (name, target, source) as (
  select name, target, name_and_alias[1]
  from list
  cross join regexp_matches(columns, '(?:^|, |distinct (?:on \(\) )?)(?:(\S+)\.)?\*', 'g') qualifier
  cross join regexp_split_to_table(tables, ' (?:join|,) ') as item
  cross join string_to_array(item, ' ') as name_and_alias
  where qualifier[1] is null or qualifier[1] = any (name_and_alias[:3])
),
widened (name, target) as (
  select 'inboxd_table', null
  union
  select star.name, star.target
  from widened join star on source = widened.name and widened.target is null
)
select case when {is_function} then 'all_columns' else 'prepared_star' end as kind
from widened
where name is null and target is null and (
  step ~ '^ prepare ' and sent.has_fixed_result or step ~ ' return query '
  -- An SQL function returns the result of its last statement.
  or sent.has_fixed_result and rtrim(renamed, '; ') like '%' || rtrim(step)
)
union all
select 'all_columns'
from widened
-- An insert without a column list works if its table has inbox_day too, as a temporary copy will.
-- The sender's search_path is unknown, so one such table of that name is enough.
where target is not null and (target = 'inboxd_table' or target like '% ()' or (
  select every(attname is null)
  from pg_class
  join pg_namespace on pg_namespace.oid = relnamespace
  left join pg_attribute on attrelid = pg_class.oid and attname = 'inbox_day'
  where lower(relname) = split_part(target, '.', -1) and relpersistence <> 't'
    and split_part(target, '.', -2) in ('', lower(nspname))
))
