-- dependents: the oids of a table, of its partitions, and of the objects that use one of them. It
-- runs while inserts wait, so it only shows a change. adoptable.sql says which objects matter.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
with source as materialized (
  select pg_class.oid, array[reltype, (select typarray from pg_type where oid = reltype)] as types,
    pg_class.oid || array(select relid::oid from pg_partition_tree(pg_class.oid)) as tree
  from pg_class where oid =
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
)
select 'pg_class'::regclass::oid as catalog, unnest(tree) as oid from source
union
select classid, objid from source, pg_depend
where refclassid = 'pg_class'::regclass and refobjid = any (tree) and deptype = 'n'
union
select classid, objid from source, pg_depend
where refclassid = 'pg_type'::regclass and refobjid = any (types) and deptype = 'n'
union
select 'pg_subscription'::regclass, srsubid from source, pg_subscription_rel
where srrelid = any (tree)
