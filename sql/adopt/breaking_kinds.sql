-- breaking_kinds: the ways in which the SQL in `sent.text` would fail once a table is an inbox.
-- It is a lateral subquery, for the watch and for the dry run alike.
select kind
from regexp_replace(lower({schema}), '\m\d+\M', '0', 'g') as schema_words
cross join regexp_replace(lower({table}), '\m\d+\M', '0', 'g') as table_words
cross join regexp_replace(schema_words, '((?=[[:ascii:]])\W)+', '\\W*', 'g') as schema_name
cross join regexp_replace(table_words, '((?=[[:ascii:]])\W)+', '\\W*', 'g') as table_name
-- A text whose parentheses are balanced, up to a depth of eight.
cross join concat(repeat('(?:[^()]|\(', 8), '[^()]*', repeat('\))*', 8)) as balanced

-- 1. Remove comments and literals. With 0 for each number, also in the names above, the commands
--    of a batch are then equal, and one of them is enough.
cross join lateral (
  select distinct command
  from regexp_replace(sent.text, {COMMENTS_AND_LITERALS}, ' ', 'g') as code
  cross join string_to_table(regexp_replace(code, '\m\d+\M', '0', 'g'), ';') as command
  where command ~* {SUSPECT}
) as commands

-- 2. Remove quotes, put one space around each word, and give the table the name `inboxd_table`. The
--    result looks like ` insert into inboxd_table ( id , topic ) `.
cross join regexp_replace(replace(lower(command), '"', ' '), '[(),*]|::', ' \& ', 'g') as padded
cross join regexp_replace(' ' || padded || ' ', '\s+', ' ', 'g') as spaced
cross join replace(replace(spaced, ' .', '.'), '. ', '.') as words
cross join regexp_replace(
  words, format('(?: only)? (?:(?:\S+\.)?%s\.)?%s(?= |\.\*)', schema_name, table_name),
  ' inboxd_table', 'g'
) as renamed
-- The head of a PL/pgSQL loop is a statement of its own.
cross join string_to_table(replace(renamed, ' loop ', ' ; '), ';') as statement

-- 3. Look for each kind.
cross join lateral (
  -- `on conflict` and `returning` belong to the last write before them, which may be to another
  -- table.
  with writes (write) as (
    select string_to_table(regexp_replace(
      statement, ' (?:insert|merge) into | delete from | update (?:[^ ()]+ ){1,4}set ', ';\&', 'g'
    ), ';')
  ),
  -- The lists of columns that must not grow: what a write to the table returns, and any `select` in
  -- a statement that passes a `*` to an insert or to the result of a function.
  lists (kind, text) as (
    select 'returning_star', split_part(write, ' returning ', 2) from writes
    where write ~ '^ (insert into|merge into|delete from|update) inboxd_table '
    union all
    select 'all_columns', unnest((string_to_array(selecting, ' select '))[2:])
    from replace(statement, ' exists ( select ', ' ( ') as without_exists
    cross join replace(without_exists, ' table ', ' select * from ') as expanded
    cross join regexp_replace(expanded, '\S*populate_record\w* \( \S+ ::', 'inboxd_table (', 'g')
      as selecting
    where selecting ~ ' (insert into|return query) .*\*'
  )

  select unnest(array[
    case when write ~ ' on conflict (\(|on constraint )' then
      case when write ~ ' do update ' then 'upsert' else 'conflict_target' end
    end,
    case when substring(write from ' returning ' || balanced) ~ '(?<! as )\m[xc]m(in|ax)\M' then
      'system_column'
    end
  ])
  from writes
  where write ~ '^ (insert into inboxd_table|merge into inboxd_table .* then insert) '

  union all
  select 'ctid'
  from regexp_replace(
    substring(statement from ' (?:update|delete from|merge into) inboxd_table .*'),
    ' order by [\w.]*ctid| returning [^)]*', '', 'g'
  ) as changing
  where changing ~ '\mctid\M' and changing !~ '\mtableoid\M'

  union all
  select 'all_columns' where statement ~ ' copy (binary )?inboxd_table from '

  union all
  -- Such a list breaks if it has a `*` for the table, unless PL/pgSQL stores it in a variable.
  select kind
  from lists
  cross join substring(regexp_replace(text, '\(' || balanced || '\)', '', 'g') from '^[^()]*')
    as outside_parentheses
  cross join regexp_matches(outside_parentheses, '(?:^|, |distinct (?:on +)?)(?:(\S+)\.)?\*', 'g')
    as qualifier
  where outside_parentheses !~ ' into '
    and (kind = 'returning_star' or outside_parentheses ~ ' (from|join|,) inboxd_table ')
    and (
      qualifier[1] is null or qualifier[1] in ('inboxd_table', 'old', 'new')
      or strpos(replace(statement, ' as ', ' '), ' inboxd_table ' || qualifier[1] || ' ') > 0
    )
) as found_kind (kind)
where kind is not null
