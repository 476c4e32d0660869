-- unvalidated: the constraints of a table that are `not valid`, so that stored rows may break them.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
select conname as name, pg_get_expr(conbin, conrelid) as condition  -- null unless it is a check
from pg_constraint
where not convalidated and conparentid = 0
  and coalesce((to_json(pg_constraint) ->> 'conenforced')::boolean, true)
  and conrelid =
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
order by conname
