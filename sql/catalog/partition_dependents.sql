-- partition_dependents: the objects that depend on a partition of an inbox, so that it cannot be
-- dropped.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
select
  inhrelid::regclass as partition,
  coalesce(
    (select 'the view ' || ev_class::regclass from pg_rewrite
     where classid = 'pg_rewrite'::regclass and oid = objid),
    pg_describe_object(classid, objid, 0)
  ) as name,
  bool_or(attname is not distinct from 'inbox_day') as uses_day_column
from pg_inherits
join pg_depend as use on refclassid = 'pg_class'::regclass and refobjid = inhrelid and deptype = 'n'
left join pg_attribute on attrelid = inhrelid and attnum = refobjsubid
where inhparent =
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
  and (classid, objid) <> (refclassid, refobjid)
  and not exists (  -- a part of the partition, or of an object that depends on the whole inbox
    select from pg_depend as part
    where part.classid = use.classid and part.objid = use.objid
      and (part.refobjid = inhrelid and part.deptype in ('a', 'i')
        or part.refclassid = 'pg_constraint'::regclass)
  )
group by inhrelid, classid, objid
order by 1, 2
