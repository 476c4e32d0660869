-- former_saved_rows: the tables of saved rows that are named after a table, and that no other inbox
-- uses. An undo leaves them without inboxd's comment, so only their name and column identify them.
--
--   set inboxd."table" = 'public.inbox';  -- the table, which need not exist yet
with wanted as materialized (
  select name[2] as inbox,
    (select oid from pg_class
     where relname = name[2]::name and relnamespace = to_regnamespace(quote_ident(name[1])))
      as own
  from parse_ident(nullif(current_setting('inboxd.table', true), '')) as name
)
select format('%s.%I', relnamespace::regnamespace, relname) as name
from wanted
join pg_class on starts_with(relname, inbox) and relkind = 'r' and relpersistence <> 't'
where substr(relname, length(inbox) + 1) ~ '^_held_[0-9]{8}$'
  and exists (select from pg_attribute where attrelid = pg_class.oid and attname = 'saved_row')
  and not exists (
    select from pg_proc join pg_trigger on tgfoid = pg_proc.oid
    where proname = (inbox || '_check_ctid')::name and pronamespace = relnamespace
      and tgparentid = 0 and tgrelid is distinct from own
  )
order by 1
