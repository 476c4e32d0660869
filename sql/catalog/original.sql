-- original: what the adoption has recorded about the ordinary table, and the present names of the
-- columns by their numbers. A dropped column is null.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
select
  (
    select substring(obj_description(oid, 'pg_trigger') from '^Before the adoption: ([{].*[}])$')
    from pg_trigger where tgrelid = inbox and tgname = 'inboxd_guard'
  ) as record,
  array(
    select case when not attisdropped then quote_ident(attname) end
    from pg_attribute where attrelid = inbox and attnum > 0 order by attnum
  ) as columns
from regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
  as inbox
