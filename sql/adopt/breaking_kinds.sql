-- breaking_kinds: the ways in which the SQL in `sent.text` would fail once a table is an inbox.
-- `sent.has_fixed_result` says whether the columns of its result must stay as they are.
-- It is a lateral subquery, for the watch and for the dry run alike.
select kind
from regexp_replace(lower({schema}), '((?=[[:ascii:]])\W)+', '\\W*', 'g') as schema_name
cross join regexp_replace(lower({table}), '((?=[[:ascii:]])\W)+', '\\W*', 'g') as table_name
-- A text whose parentheses are balanced, up to a depth of eight.
cross join concat(repeat('(?:[^()]|\(', 8), '[^()]*', repeat('\))*', 8)) as balanced

-- 1. The patterns would take seconds on a large batch. Its values are in the middle, and are left
--    out. The text of a function is read whole.
cross join lateral (
  select sent.text
  where (octet_length(sent.text) <= 8000 or {is_function}) and sent.text ~* table_name
  union all
  select case when length(rest) <= 8000 then rest else left(rest, 4000) || right(rest, 4000) end
  from (
    select string_agg(piece, ' ') from string_to_table(sent.text, '''')
      with ordinality as pieces (piece, number)
    where number % 2 = 1
  ) as without_literals (rest)
  where octet_length(sent.text) > 8000 and not {is_function}
) as short (text)

-- 2. Remove comments, literals and quotes, put one space around each word, and give the table the
--    name `inboxd_table`. The result looks like ` insert into inboxd_table ( id , topic ) `.
cross join regexp_replace(lower(short.text), $pattern$(?x)
  --[^\n]* | /\*(?:[^*]|\*+[^*/])*\*+/ | \me'(?:[^'\\]|\\.)*' | '[^']*' | "
  | \$\$(?:[^$]|\$[^$])*\$\$ | \$[a-z_]\w*\$(?:[^$]|\$[^a-z_])*\$[a-z_]\w*\$
$pattern$, ' ', 'g') as code
cross join regexp_replace(' ' || code || ' ', '[(),;*]|::', ' \& ', 'g') as padded
cross join regexp_replace(regexp_replace(padded, '\s+', ' ', 'g'), ' ?\. ?', '.', 'g') as words
cross join regexp_replace(
  words, format('(?: only)? (?:(?:\S+\.)?%s\.)?%s(?= |\.\*)', schema_name, table_name),
  ' inboxd_table', 'g'
) as renamed
cross join string_to_table(renamed, ';') as command

-- 3. Look for each kind.
cross join lateral (
  -- `on conflict` and `returning` belong to the last write before them, which may be to another
  -- table.
  select unnest(array[
    case when write ~ ' on conflict (\(|on constraint )' then
      case when write ~ ' do update ' then 'upsert' else 'conflict_target' end
    end,
    case when substring(write from ' returning ' || balanced) ~ '(?<! as )\m[xc]m(in|ax)\M' then
      'system_column'
    end
  ])
  from string_to_table(
    regexp_replace(command, ' (?:insert|merge) into | delete from |[()] update \w', ';\&', 'g'), ';'
  ) as write
  where write ~ '^ (insert into inboxd_table|merge into inboxd_table .* then insert) '

  union all
  select 'ctid'
  from regexp_replace(
    substring(command from ' (?:update|delete from|merge into) inboxd_table .*'),
    ' order by [\w.]*ctid| returning [^)]*', '', 'g'
  ) as changing
  where changing ~ '\mctid\M' and changing !~ '\mtableoid\M'

  union all
  select 'all_columns' where command ~ ' copy (binary )?inboxd_table from '

  union all
  -- The head of a PL/pgSQL loop is a statement of its own.
  select kind
  from regexp_split_to_table(command, '\mloop\M') as step, lateral ({star_kinds}) as star
  where step ~ ' returning .*\*| (from|join|,|table|::) inboxd_table '
    and (sent.has_fixed_result or step ~ ' return query | insert into .* (select|table) ')
) as found_kind (kind)
where kind is not null
