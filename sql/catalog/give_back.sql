-- give_back: the statements that complete an undo, once the inbox's only partition has its name.
-- They give that table the defaults, comments and index names of the inbox, and then the parts of
-- the original table that original.sql has read.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
select
  array(
    select format('alter table %s alter %I set default %s', name, attname, pg_get_expr(adbin, name))
    from pg_attribute join pg_attrdef on adrelid = attrelid and adnum = attnum
    where attrelid = name and attgenerated = '' and attname <> 'inbox_day'
    union all
    select format('comment on column %s.%I is %L', name, attname, col_description(name, attnum))
    from pg_attribute
    where attrelid = name and attnum > 0 and not attisdropped and attname <> 'inbox_day'
    union all
    select 'alter table ' || name || ' reset (autovacuum_vacuum_insert_threshold, vacuum_truncate)'
    where pg_get_expr(day.relpartbound, 0) !~ 'MINVALUE'  -- only a new day has our values
    union all
    -- Restore the original values of these two. Set the others again, so that pg_dump lists them in
    -- the old order.
    select format('alter table %s set (%s)', name, parameter)
    from jsonb_array_elements_text(nullif(original -> 'storage_parameters', 'null')) as old
    cross join lateral (
      select old where old ~ '^(autovacuum_vacuum_insert_threshold|vacuum_truncate)='
      union all
      select own from unnest(day.reloptions) as own
      where split_part(own, '=', 1) = split_part(old, '=', 1)
      limit 1
    ) as chosen (parameter)
    where pg_get_expr(day.relpartbound, 0) !~ 'MINVALUE'
  ) as required,
  -- A migration may have removed the object of such a statement, or taken its name.
  array(
    select format('alter index %s.%I rename to %I', inbox.relnamespace::regnamespace, own.relname,
      coalesce(
        (select relname from pg_inherits join pg_class on oid = inhparent where inhrelid = own.oid),
        original -> 'keys' -> (substring(own.relname from '_key_([0-9]+)$')::int - 1) ->> 'name',
        inbox.relname || substr(own.relname, length(day.relname) + 1)
      ))
    from pg_index join pg_class as own on own.oid = indexrelid
    where indrelid = day.oid and (own.relispartition or starts_with(own.relname, day.relname)
      or pg_get_expr(day.relpartbound, 0) !~ 'MINVALUE' and own.relname ~ '_key_[0-9]+$')
    union all
    -- If the inbox was renamed, these statements would change another table.
    select statement from jsonb_array_elements_text(original -> 'statements') as statement
    where original ->> 'table' = name::text
      -- The adopted table still has its statistics, unless a migration has dropped them.
      and (statement !~ '^CREATE STATISTICS' or pg_get_expr(day.relpartbound, 0) !~ 'MINVALUE')
    union all
    -- A run sets the identity `full` only for a publication. Otherwise the user has chosen it.
    select original ->> 'replica_identity'
    where original ->> 'table' = name::text and (inbox.relreplident = 'd' or exists (
      select from pg_publication_tables
      where format('%I.%I', schemaname, tablename) = name::text and inbox.relreplident = 'f'
    ))
  ) as optional,
  original
from pg_class as inbox
cross join cast(inbox.oid as regclass) as name
left join pg_class as day
  on day.oid = (select min(inhrelid) from pg_inherits where inhparent = name)
cross join cast((
  select substring(obj_description(oid, 'pg_trigger') from '^Before the adoption: ([{].*[}])$')
  from pg_trigger where tgrelid = name and tgname = 'inboxd_guard'
) as jsonb) as original
where inbox.oid =
  regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
