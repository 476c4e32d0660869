-- adoptable: the further facts for an adoption. src/service/adopt/facts.rs describes them.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
with recursive source as (
  select * from pg_class where oid =
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
),
-- The table and its partitions at all levels.
tree as (
  select oid, relkind <> 'p' as is_leaf from source
  union
  select relid, isleaf from source, pg_partition_tree(oid)
),
-- The default operator class of each type, if a hash function agrees with its equality.
hashable as (
  select btree.opcintype as type, amopopr as equality
  from pg_opclass btree
  join pg_am on pg_am.oid = opcmethod and amname = 'btree'
  join pg_amop on amopfamily = opcfamily and amopstrategy = 3
    and amoplefttype = opcintype and amoprighttype = opcintype
  join pg_operator on pg_operator.oid = amopopr and oprname = '=' and oprcanhash
  join pg_type on pg_type.oid = opcintype and typnamespace = oprnamespace
  where opcdefault and exists (
    select from pg_opclass hash
    join pg_am on pg_am.oid = hash.opcmethod and amname = 'hash'
    join pg_amproc on amprocfamily = hash.opcfamily and amprocnum = 2
    where hash.opcdefault and hash.opcintype = btree.opcintype
  )
),
partition_column (name) as (
  select attname from tree
  join pg_partitioned_table on partrelid = tree.oid
  join pg_attribute on attrelid = partrelid and attnum = any (partattrs)
),
attribute as (
  select
    attname as name,
    attcollation,
    equality,
    equality is not null and coalesce(collisdeterministic, true) as is_hashable,
    has_schema_privilege(relowner, base.typnamespace, 'usage') as is_type_usable,
    base.typcategory = 'D' and attname in (table partition_column) as is_partition_time
  from source
  join pg_attribute on attrelid = source.oid and attnum > 0 and not attisdropped
  join pg_type declared on declared.oid = atttypid
  join pg_type base on base.oid = coalesce(nullif(declared.typbasetype, 0), atttypid)
  left join hashable on hashable.type = case
    when base.typtype = 'e' then 'anyenum'::regtype
    when base.oid = 'varchar'::regtype then 'text'::regtype
    else base.oid
  end
  left join pg_collation on pg_collation.oid = attcollation
),
index as (
  select
    indrelid,
    indexrelid::regclass as name,
    columns,
    not has_usual_equality as has_other_equality,
    indisunique as is_unique,
    indisvalid as is_valid,
    indpred is not null as is_partial,
    indexprs is not null as has_expressions,
    coalesce((to_json(pg_index) ->> 'indnullsnotdistinct')::boolean, false) as has_equal_nulls
  from tree
  join pg_index on indrelid = tree.oid
  cross join lateral (
    select
      coalesce(array_agg(attname order by number), '{}') as columns,
      bool_and(indcollation[number] = attribute.attcollation and exists (
        select from pg_opclass join pg_amop on amopfamily = opcfamily
        where pg_opclass.oid = indclass[number] and amopopr = equality and amopstrategy = 3
      )) is true as has_usual_equality
    from generate_series(0, indnkeyatts - 1) as number
    join pg_attribute on attrelid = indrelid and attnum = indkey[number]
    join attribute on attribute.name = attname
  ) as key
  order by indexrelid
),
-- What PostgreSQL evaluates when the guard or an undo plans a statement or writes a row. The
-- defaults and the domains of ordinary columns are not among that, because the values are copied.
evaluated (class, id, part) as (
  select root.* from tree, lateral (
    select 'pg_class'::regclass::oid, tree.oid, 0  -- the partition key
    union all
    select 'pg_constraint'::regclass, oid, 0 from pg_constraint where conrelid = tree.oid
    union all
    select 'pg_class'::regclass, indexrelid, 0 from pg_index where indrelid = tree.oid
    union all
    select 'pg_statistic_ext'::regclass, oid, 0 from pg_statistic_ext where stxrelid = tree.oid
    union all
    select 'pg_trigger'::regclass, oid, 0 from pg_trigger
    where tgrelid = (select oid from source) and tgtype & 5 = 4  -- statement, insert
      and tgname !~ '^inboxd_'
    union all
    -- A generated column has its type, and in PostgreSQL 14 also the functions of its expression.
    select generated.* from pg_attrdef
    join pg_attribute on attrelid = adrelid and attnum = adnum and attgenerated <> '',
    lateral (
      values ('pg_attrdef'::regclass, pg_attrdef.oid, 0), ('pg_class'::regclass, adrelid, adnum)
    ) as generated
    where adrelid = tree.oid
  ) as root
  union
  select used.* from evaluated
  left join pg_proc as caller on class = 'pg_proc'::regclass and caller.oid = id,
  lateral (
    select refclassid, refobjid, 0 from pg_depend
    where (classid, objid, objsubid) = (class, id, part)
      and refclassid in ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass)
    union all
    select 'pg_constraint'::regclass, oid, 0 from pg_constraint
    where class = 'pg_type'::regclass and contypid = id
    union all
    -- PostgreSQL does not record the calls in a function's text.
    select 'pg_proc'::regclass, pg_proc.oid, 0
    from regexp_matches(caller.prosrc, '(\w+)"?\."?(\w+)"?\s*\(', 'g') as call
    join pg_namespace on nspname in (call[1]::name, lower(call[1])::name)
    join pg_proc
      on pronamespace = pg_namespace.oid and proname in (call[2]::name, lower(call[2])::name)
  ) as used
  -- A function's own search_path also applies to all that it calls.
  where coalesce(caller.proconfig::text, '') !~ 'search_path'
),
-- Materialized, because the planner would otherwise search the text of every function.
called as materialized (
  select * from pg_proc
  where oid = any (array(select id from evaluated where class = 'pg_proc'::regclass))
    and oid >= 16384
),
-- The names without a schema in those functions that have no search_path of their own.
bare_name (function, name) as materialized (
  select distinct oid, lower(word[1])::name
  from called, regexp_matches(prosrc, '(?<![.\w''])(?<!\.")\w+(?![.\w])', 'g') as word
  where probin is null and coalesce(proconfig::text, '') !~ 'search_path'
    and lower(word[1]) <> all (coalesce(proargnames, array[]::text[]))
),
-- The search_path to suggest for them: the table's schema, their own, and the default path.
usual_schema (oid, position) as (
  select relnamespace, -1 from source
  union all
  select pronamespace, 0 from called where oid in (select function from bare_name)
  union all
  select pg_namespace.oid, entry.position
  from regexp_split_to_table(
    (select setting.reset_val from pg_settings as setting where setting.name = 'search_path'), ', *'
  ) with ordinality as entry (name, position)
  join pg_namespace on entry.name in (nspname, quote_ident(nspname))
),

-- The objects that cannot follow the table's name to an inbox. Those that can, but would be a
-- defect there, are found by src/service/inspect/defects.rs.
dependent (kind, name) as (
  select 'incoming_foreign_key', format('%I of %s', conname, conrelid::regclass)
  from tree join pg_constraint on confrelid = tree.oid and conparentid = 0
  union
  select 'partial_constraint', quote_ident(conname)
  from source join pg_constraint on conrelid = source.oid and conname <> 'inboxd_adopt'
  where not convalidated or contype = 'c' and connoinherit
  union
  -- A trigger that only one of the table's partitions has.
  select 'partition_trigger', pg_describe_object('pg_trigger'::regclass, pg_trigger.oid, 0)
  from source, tree join pg_trigger on tgrelid = tree.oid
  where tgrelid <> source.oid and tgparentid = 0 and not tgisinternal and tgname !~ '^inboxd_'
    and tgtype & 1 = 1  -- for each row
  union
  -- A function without its own search_path, whose text names a user's object without the schema.
  select 'unqualified_function', function::regprocedure::text
  from bare_name
  where exists (select from pg_class where relname = name and oid >= 16384)
    or (select min(oid) from pg_proc where proname = name) >= 16384
    or (select min(oid) from pg_type where typname = name) >= 16384
  union
  -- A label on the table, a partition, a column, the row type or an identity column's sequence.
  select 'security_label',
    format('for %I on %s %s', provider, replace(object.type, 'table ', ''), object.identity)
  from source, pg_seclabel, pg_identify_object(classoid, objoid, objsubid) as object
  where classoid = 'pg_type'::regclass and objoid = reltype
    or classoid = 'pg_class'::regclass and objoid in (
      select oid from tree
      union all
      select objid from pg_depend
      where classid = 'pg_class'::regclass and refobjid = source.oid and deptype = 'i'
    )
  union
  select 'partial_publication', quote_ident(pubname)
  from tree
  join pg_publication_rel member on prrelid = tree.oid
  join pg_publication on pg_publication.oid = prpubid and (pubupdate or pubdelete)
  where coalesce(to_json(member) ->> 'prqual', to_json(member) ->> 'prattrs') is not null
  union
  -- A publication of all tables lists only its exceptions, which exist from PostgreSQL 19 on.
  select 'publication_exception', quote_ident(pubname)
  from source
  join pg_publication_rel on prrelid = source.oid
  join pg_publication on pg_publication.oid = prpubid and puballtables
  union
  select 'subscription', quote_ident(subname)
  from tree
  join pg_subscription_rel on srrelid = tree.oid
  join pg_subscription on pg_subscription.oid = srsubid
  union
  select 'forbidden_reference', confrelid::regclass::text
  from source join pg_constraint on conrelid = source.oid and contype = 'f' and conparentid = 0
  where not has_any_column_privilege(relowner, confrelid, 'references')
  union
  -- An object that uses the sequence of an identity column.
  select 'user', pg_describe_object(use.classid, use.objid, use.objsubid)
  from source
  join pg_depend identity on identity.refobjid = source.oid and identity.deptype = 'i'
  join pg_sequence on seqrelid = identity.objid
  join pg_depend use on use.refobjid = seqrelid and use.deptype = 'n'
  union
  -- An object that uses the table or its row type.
  select
    case when ev_class = source.oid then 'rule' when ev_class is null then 'user' else 'view' end,
    case
      when ev_class <> source.oid then ev_class::regclass::text
      else pg_describe_object(classid, objid, objsubid)
    end
  from source
  join pg_type on pg_type.oid = reltype
  join pg_depend on deptype = 'n' and (
    refclassid = 'pg_type'::regclass and refobjid in (reltype, typarray)
    or refclassid = 'pg_class'::regclass and refobjid = source.oid
      and classid in ('pg_proc'::regclass, 'pg_rewrite'::regclass, 'pg_policy'::regclass)
  )
  left join pg_rewrite on classid = 'pg_rewrite'::regclass and pg_rewrite.oid = objid
  where not exists (select from pg_policy where oid = objid and polrelid = source.oid)
  union
  select 'rule', pg_describe_object('pg_rewrite'::regclass, pg_rewrite.oid, 0)
  from source join pg_rewrite on ev_class = source.oid
)
select
  relkind = 'p' as is_partitioned,
  relkind in ('r', 'p') and reloftype = 0 and not exists (
    select from pg_inherits where inhrelid = oid or inhparent = oid and relkind = 'r'
  ) as is_standalone,
  array(select name from attribute where not is_hashable) as unhashable_columns,
  array(select name from attribute where not is_type_usable) as inaccessible_columns,
  array(select name from attribute where is_partition_time) as time_columns,
  array(
    select distinct attname from tree
    join pg_depend on classid = 'pg_class'::regclass and objid = tree.oid and deptype = 'i'
    join pg_attribute on attrelid = objid and attnum = objsubid
  ) as partition_columns,
  array(
    select to_json(index) from index
    where is_unique and is_valid
      and indrelid in (source.oid, (select max(oid) from tree where is_leaf))
      and columns @> array(
        select name from partition_column join attribute using (name) where not is_partition_time
      )
  ) as unique_indexes,
  array(
    select case
      when conname is null then pg_get_indexdef(indexrelid)
      else format('alter table %s add constraint %I %s',
        indrelid::regclass, conname, pg_get_constraintdef(pg_constraint.oid))
    end
    from pg_index
    left join pg_constraint on conindid = indexrelid and contype in ('p', 'u')
    where indrelid = source.oid and indisunique and indisvalid
  ) as key_definitions,
  array(
    select json_build_object(
      'name', oid::regclass,
      'indexes', array(select to_json(index) from index where indrelid = oid),
      'is_unlogged', relpersistence = 'u',
      'has_replica_identity', relreplident = 'f' or pg_get_replica_identity_index(oid) is not null
    )
    from tree join pg_class using (oid) where is_leaf order by oid
  ) as leaves,
  array(select to_json(dependent) from dependent order by kind, name) as dependents,
  array(
    select nspname from usual_schema join pg_namespace using (oid)
    where nspname !~ '^pg_'
    group by nspname order by min(position), nspname
  ) as schemas_for_functions,
  array(
    select name from index where indrelid = source.oid and is_valid and not is_unique
  ) as plain_indexes,
  reloptions || array(
    select 'toast.' || unnest(toast.reloptions) from pg_class as toast
    where toast.oid = source.reltoastrelid
  ) as storage_parameters,
  (select sum(pg_total_relation_size(oid))::bigint from tree) as bytes,
  pg_table_size(oid) as scanned_bytes,
  -- A table that was emptied has no size either, but its inserts are still counted.
  (
    select bool_and(pg_relation_size(oid) = 0 and pg_stat_get_tuples_inserted(oid) = 0) from tree
  ) as is_unused,
  (select sum(pg_stat_get_tuples_inserted(oid))::bigint from tree) as inserted_rows,
  (select sum(pg_stat_get_tuples_updated(oid))::bigint from tree) as updated_rows,
  array(
    select distinct published.pubname from pg_publication_tables as published, tree
    where format('%I.%I', published.schemaname, published.tablename) = tree.oid::regclass::text
  ) as publications,
  array(
    select json_build_object(
      'publication', pubname,
      'is_via_root', pubviaroot,
      'may_alter', pg_has_role(pubowner, 'usage') and pg_has_role(source.relowner, 'usage'),
      'columns_and_filter', concat(
        (
          select ' (' || string_agg(quote_ident(attname), ', ' order by attnum) || ')'
          from pg_attribute where attrelid = prrelid and attname <> 'inbox_day'
            and to_jsonb(member) -> 'prattrs' @> to_jsonb(attnum)
        ),
        -- PostgreSQL 14 has no row filters, and pg_get_expr takes only a real column.
        (
          select ' where (' || (to_json(published) ->> 'rowfilter') || ')'
          from pg_publication_tables as published
          where published.pubname = pg_publication.pubname
            and format('%I.%I', published.schemaname, published.tablename)
              = source.oid::regclass::text
        )
      )
    )
    from pg_publication_rel as member join pg_publication on pg_publication.oid = prpubid
    where prrelid = source.oid and not puballtables
  ) as memberships,
  exists (select from pg_class where relname = 'ar_internal_metadata') as is_rails,
  exists (
    select from pg_stat_activity
    where datname = current_database() and application_name = 'PostgreSQL JDBC Driver'
  ) as has_jdbc_session,
  exists (select from pg_extension where extname = 'pg_partman') as has_partman,
  (
    select nspname from pg_extension join pg_namespace on pg_namespace.oid = extnamespace
    where extname = 'pg_stat_statements'
  ) as statements_schema,
  (
    select json_build_object(
      'day', substring(pg_get_expr(conbin, conrelid) from '''(.*)'''), 'is_validated', convalidated
    )
    from pg_constraint where conrelid = source.oid and conname = 'inboxd_adopt'
  ) as progress
from source
