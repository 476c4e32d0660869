-- breaking_kinds: the ways in which the SQL in `sent.text` would fail once a table is an inbox.
-- It is a lateral subquery, for the watch and for the dry run alike.
select kind
from concat(
  '\s+(?:only\s+)?(?:"?', regexp_replace(lower({schema}), '\W', '.', 'g'), '"?\s*\.\s*)?"?',
  regexp_replace(lower({table}), '\W', '.', 'g'), '"?(?![\w.])(.*)'
) as table_and_rest
-- Comments and literals may contain any word.
cross join regexp_replace(lower(sent.text), $pattern$(?x)
  --[^\n]* | /\*(?:[^*]|\*+[^*/])*\*+/
  | \me'(?:[^'\\]|\\.)*' | '[^']*' | \$(?:[a-z_]\w*)?\$[^$]*\$(?:[a-z_]\w*)?\$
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
