-- tables: the facts about the named tables and about all marked inboxes, as one JSON value.
-- src/inbox/facts.rs describes the fields. Nothing here may wait for a lock.
with marked as materialized (
  select objoid as oid, objsubid, description
  from pg_description
  where objoid >= 16384  -- the first oid of users' objects
    and classoid = 'pg_class'::regclass and strpos(description, 'Managed by inboxd') > 0
),
locked as materialized (
  select coalesce(indrelid, relation) as oid
  from pg_locks
  left join pg_index on indexrelid = relation
  where locktype = 'relation' and mode = 'AccessExclusiveLock'
    and database = (select oid from pg_database where datname = current_database())
),
parent as materialized (
  select
    pg_class.*,
    (select tgfoid from pg_trigger where tgrelid = pg_class.oid and tgname = 'inboxd_guard')
      as guard,
    (
      select partattrs[0] from pg_partitioned_table
      where partrelid = pg_class.oid and partstrat = 'r' and partnatts = 1
    ) as range_column
  from pg_class
  where oid = any (array(
    select pg_class.oid
    from json_array_elements({names}) as name
    join pg_namespace on nspname = name ->> 0
    join pg_class on relnamespace = pg_namespace.oid and relname = (name ->> 1)::name
    union
    select pg_class.oid
    from marked
    left join pg_inherits on inhrelid = marked.oid
    join pg_class on pg_class.oid = case when objsubid > 0 then marked.oid else inhparent end
    where {with_marked} and relkind = 'p' and not relispartition and relpersistence <> 't'
  ))
),
-- The relations to describe, each with its parent and its purpose there.
member (oid, parent, purpose) as (
  select inhrelid, parent.oid, 'partition' from parent join pg_inherits on inhparent = parent.oid
  union all
  select object.oid, parent.oid, 'guard'
  from parent
  join pg_proc on pg_proc.oid = parent.guard
  cross join left(proname, -length('guard')) as prefix
  cross join lateral (
    select oid from pg_class
    where relname > (prefix || 'f')::name and relname < (prefix || 'm')::name
      and relnamespace = pronamespace
      and substr(relname, length(prefix) + 1) ~ '^(latest|filter_[0-9]+)$'
    offset 0  -- keeps the index scan
  ) as object
  union all
  select oid, null, 'detached'
  from marked join pg_class using (oid)
  where {with_marked} and objsubid = 0 and not relispartition and relkind in ('r', 'p')
),
granted as not materialized (
  select
    pg_class.oid,
    json_build_object(
      'role', case grantee when 0 then 'public' else pg_get_userbyid(grantee) end,
      'privilege', privilege_type,
      'bypasses_row_security', exists (select from pg_roles where oid = grantee and rolbypassrls)
    ) as facts
  from pg_class, aclexplode(relacl)
  where grantee <> relowner
),
relations as materialized (
  select parent, purpose, json_agg(facts) as list
  from member
  join pg_class using (oid)
  left join pg_inherits on inhrelid = oid
  left join marked on marked.oid = member.oid and objsubid = 0
  cross join lateral (
    select
      member.oid::bigint,
      format('%s.%I', relnamespace::regnamespace, relname) as name,
      pg_get_userbyid(relowner) as owner,
      description as comment,
      array(select facts from granted where oid = member.oid) as grants,
      pg_get_expr(relpartbound, 0) as bound,
      format('%s:%s', inhrelid, pg_inherits.xmin) as attachment,
      coalesce(inhdetachpending, false) as is_detach_pending,
      relkind = 'p' as is_partitioned,
      relreplident as replica_identity,
      (select count(*) from pg_index where indrelid = member.oid) as index_count,
      array(
        select json_build_object(
          'name', format('%s.%I', index.relnamespace::regnamespace, index.relname),
          'columns', array(
            select attname from pg_attribute
            where attrelid = indrelid and attnum = any ((indkey::smallint[])[:indnkeyatts - 1])
          ),
          'is_plain', indisunique and indisvalid and indimmediate
            and indpred is null and indexprs is null
        )
        from pg_index join pg_class index on index.oid = indexrelid
        where indrelid = member.oid and (indisunique or indisexclusion)
        order by indexrelid
      ) as unique_indexes,
      exists (
        select from pg_trigger
        where tgrelid = member.oid and tgname = 'inboxd_guard' and tgenabled in ('O', 'A')
      ) as has_enabled_guard,
      case when relchecks = 0 or pg_get_userbyid(relowner) = session_user then false else exists (
        select from pg_constraint
        join pg_depend on classid = 'pg_constraint'::regclass and objid = pg_constraint.oid
        where conrelid = member.oid and refclassid in ('pg_proc'::regclass, 'pg_operator'::regclass)
      ) end as has_check_with_foreign_code,
      greatest(reltuples, 0)::bigint as estimated_rows,
      case
        when purpose <> 'partition' or member.oid in (select oid from locked) then 0
        else coalesce(pg_total_relation_size(member.oid), 0)
      end as bytes,
      pg_stat_get_tuples_inserted(member.oid) as inserted_rows
  ) as facts
  group by parent, purpose
),
facts as (
  select
    oid::bigint,
    oid::regclass as name,
    json_build_object(
      'name', pg_get_userbyid(relowner),
      'is_available', pg_has_role(session_user, relowner, {set_role_privilege})
    ) as owner,
    has_schema_privilege(
      relowner, coalesce((select pronamespace from pg_proc where oid = guard), relnamespace),
      'create'
    ) as owner_may_create,
    has_database_privilege(relowner, current_database(), 'create') as owner_may_create_schemas,
    exists (
      select from pg_class
      where relname = 'inboxes' and relnamespace = to_regnamespace('inboxd')
        and has_table_privilege(parent.relowner, oid, 'insert')
    ) as owner_may_use_control_schema,
    (select attname from pg_attribute where attrelid = oid and attnum = range_column)
      as range_column,
    col_description(oid, range_column) as policy_comment,
    array(
      select json_build_object(
        'name', attname, 'is_not_null', attnotnull, 'has_default', atthasdef,
        'base_type', format('%s.%I', base.typnamespace::regnamespace, base.typname),
        'is_enum', base.typtype = 'e'
      )
      from pg_attribute
      join pg_type declared on declared.oid = atttypid
      join pg_type base on base.oid = coalesce(nullif(declared.typbasetype, 0), atttypid)
      where attrelid = parent.oid and attnum > 0 and not attisdropped
      order by attnum
    ) as columns,
    array(select facts from granted where oid = parent.oid) as grants,
    (select spcname from pg_tablespace where oid = reltablespace) as tablespace,
    relreplident as replica_identity,
    relrowsecurity as has_row_security,
    relforcerowsecurity as forces_row_security,
    -- The catalog of Citus cannot be named where Citus is not installed.
    exists (
      select from pg_trigger join pg_proc on pg_proc.oid = tgfoid
      where tgrelid = parent.oid and proname = 'citus_truncate_trigger'
    ) as is_distributed,
    array(
      select distinct case conrelid when parent.oid then confrelid else conrelid end::regclass
      from pg_depend
      join pg_constraint on pg_constraint.oid = objid and contype = 'f' and conparentid = 0
      where refclassid = 'pg_class'::regclass and refobjid = parent.oid
        and classid = 'pg_constraint'::regclass
    ) as related_tables,
    array(
      select tgname from pg_trigger
      where tgrelid = parent.oid and not tgisinternal and tgname <> 'inboxd_guard'
        and tgtype & 7 = 7  -- 1: for each row, 2: before, 4: insert
    ) as insert_triggers,
    array(
      select attname
      from pg_trigger, unnest(tgattr::smallint[]) with ordinality as key (number, position),
        pg_attribute
      where tgrelid = parent.oid and tgname = 'inboxd_key' and tgenabled in ('O', 'A')
        and attrelid = tgrelid and attnum = number
      order by position
    ) as key_trigger_columns,
    (
      select json_build_object(
        'is_enabled', tgenabled in ('O', 'A'),
        'names', format('%s.%I', pronamespace::regnamespace, left(proname, -length('_guard'))),
        'latest_day', (
          select case when has_sequence_privilege(oid, 'select')
            and oid not in (select oid from locked) then pg_sequence_last_value(oid) end
          from pg_class
          where relname = (left(proname, -length('guard')) || 'latest')::name
            and relnamespace = pronamespace and relkind = 'S'
        ),
        'owner', pg_get_userbyid(proowner),
        'comment', obj_description(guard, 'pg_proc'),
        'others_may_execute', proacl is null
          or exists (select from aclexplode(proacl) where grantee <> proowner),
        'calls', coalesce(
          pg_stat_get_function_calls(guard),
          case when current_setting('track_functions') <> 'none' then 0 end
        ),
        'relations', coalesce(of_guard.list, '[]')
      )
      from pg_trigger join pg_proc on pg_proc.oid = tgfoid
      where tgrelid = parent.oid and tgname = 'inboxd_guard' and proname ~ '._guard$'
    ) as guard,
    coalesce(partitions.list, '[]') as partitions
  from parent
  left join relations partitions on partitions.parent = oid and partitions.purpose = 'partition'
  left join relations of_guard on of_guard.parent = oid and of_guard.purpose = 'guard'
  order by oid
)
select json_build_object(
  'tables', array(select to_json(facts) from facts),
  'detached', coalesce((select list from relations where purpose = 'detached'), '[]')
)
