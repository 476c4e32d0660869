-- breaking_functions: the functions and procedures with a statement that would fail on an inbox.
select coalesce(json_agg(distinct jsonb_build_object('name', name, 'kind', kind)), '[]')
from (
  select oid::regprocedure::text as name, text collate "default"
  from pg_proc
  cross join coalesce(pg_get_function_sqlbody(oid), prosrc) as body
  cross join lateral (
    select body
    union all
    -- `execute` takes its statement from literals, so those count as code too.
    select regexp_replace(body, $pattern$'|\$\w*\$|\|\|$pattern$, ' ', 'g')
    where body ~* '\mexecute\M'
    union all
    -- An SQL function returns the result of its last statement.
    select regexp_replace(body, '[^;]+[;\s]*$', ' return query \&')
    where prolang = (select oid from pg_language where lanname = 'sql')
      and prorettype <> 'void'::regtype
  ) as variant (text)
  where oid >= 16384 and probin is null and proname !~ '^inboxd_watch' and body ~* {SUSPECT}
  offset 0  -- most functions end here, before the costly patterns
) as sent
cross join lateral ({breaking_kinds}) as breaking
