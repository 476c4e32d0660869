-- breaking_kinds: the ways in which the SQL in `sent.text` would fail once a table is an inbox.
-- It is a lateral subquery, for the watch and for the dry run alike.
select kind
from concat(
  '\M\s*(?:only\M\s*)?(?:(?:(?:"[^"]*"|\w+)\s*\.\s*)?"?',
  regexp_replace(lower({schema}), '\W', '.', 'g'), '"?\s*\.\s*)?"?',
  regexp_replace(lower({table}), '\W', '.', 'g'), '"?(?![\w.])(.*)'
) as table_and_rest
-- The patterns would take seconds on a large batch. Its values are in the middle, and are left out.
-- The text of a function is read whole.
cross join lateral (
  select sent.text where octet_length(sent.text) <= 8000 or {is_function}
  union all
  select case when length(rest) <= 8000 then rest else left(rest, 4000) || right(rest, 4000) end
  from (
    select string_agg(piece, ' ') from string_to_table(sent.text, '''')
      with ordinality as pieces (piece, number)
    where number % 2 = 1
  ) as without_literals (rest)
  where octet_length(sent.text) > 8000 and not {is_function}
) as short (text)
-- Comments and literals may contain any word.
cross join regexp_replace(lower(short.text), $pattern$(?x)
  --[^\n]* | /\*(?:[^*]|\*+[^*/])*\*+/ | \me'(?:[^'\\]|\\.)*' | '[^']*'
  | \$\$(?:[^$]|\$[^$])*\$\$ | \$[a-z_]\w*\$(?:[^$]|\$[^a-z_])*\$[a-z_]\w*\$
$pattern$, ' ', 'g') as code
-- A conflict clause belongs to the last insert before it, which may be into another table.
cross join string_to_table(regexp_replace(code, '\minsert\s+into\M', ';\&', 'g'), ';') as part
cross join substring(part from '\minsert\s+into' || table_and_rest) as inserting
cross join regexp_replace(
  substring(part from '\m(?:update|delete\s+from|merge\s+into)' || table_and_rest),
  '\morder\s+by\s+[\w."]*ctid|\mreturning\M[^)]*', '', 'g'
) as changing
cross join lateral (
  select case when inserting ~ '\mdo\s+update\M' then 'upsert' else 'conflict_target' end
  where inserting ~ '\mon\s+conflict\s*(\(|on\s+constraint\M)'
  union all
  select 'ctid' where changing ~ '\mctid\M' and changing !~ '\mtableoid\M'
) as found_kind (kind)
