-- tables: describes each table marked "Managed by inboxd", its partitions and inboxd's objects.
-- src/service/inbox/facts describes the fields. This query must never wait for a lock, and
-- version.sql must detect every change of its result. Two settings choose the tables:
--
--   set inboxd.names = '[["public", "orders"]]';  -- read these tables too
--   set inboxd.only_names = on;                   -- read only the named tables
--
-- Parts 1 and 2 find the tables and their relations. Part 3 has shared lookups. Parts 4 and 5
-- describe the relations and the tables.
--
-- A run also reads single tables with the same plan. `offset 0` makes the planner use an index
-- where it would otherwise read a whole catalog.
with marked as materialized (
  select objoid as oid, objsubid
  from pg_description
  where objoid >= 16384  -- lower oids belong to built-in objects
    and classoid = 'pg_class'::regclass and strpos(description, 'Managed by inboxd') > 0
),
-- Sequences with one of these locks are skipped, because reading their value would block.
locked as materialized (
  select relation as oid from pg_locks
  where locktype = 'relation' and mode in ('AccessExclusiveLock', 'ShareRowExclusiveLock')
    and database = (select oid from pg_database where datname = current_database())
),

-- 1. The tables to describe.
parent as materialized (
  select pg_class.*, ours.*, partattrs[0] as range_column, policy_comment
  from pg_class
  left join pg_partitioned_table on partrelid = oid and partstrat = 'r' and partnatts = 1
  cross join col_description(oid, partattrs[0]) as policy_comment
  -- Find the schema and name prefix of inboxd's objects from the functions of its triggers.
  left join lateral (
    select pronamespace as our_schema, prefix
    from pg_proc
    cross join substring(proname from '^(.+)_(?:guard|keep_key|note_change|check_ctid)$') as prefix
    where prefix is not null and oid = any (array(
      select tgfoid from pg_trigger
      where tgname in ('inboxd_guard', 'inboxd_key', 'inboxd_change', 'inboxd_update')
        and tgrelid = any (
          pg_class.oid || array(select inhrelid from pg_inherits where inhparent = pg_class.oid)
        )
    ))
    group by 1, 2
    order by
      -- The table's own triggers decide, because a partition may have come from another inbox.
      bool_or(oid in (select tgfoid from pg_trigger where tgrelid = pg_class.oid)) and exists (
        select from pg_proc as sibling
        where sibling.proname = (prefix || '_note_change')::name
          and sibling.pronamespace = pg_proc.pronamespace
      ) desc,
      -- If one function was moved, renamed or replaced, the majority decides. The ctid check counts
      -- only if it is alone, as in a UUIDv7 inbox without partitions.
      count(*) filter (where proname !~ '_check_ctid$') desc, min(oid)
    limit 1
  ) as ours on true
  where oid = any (array(
    select pg_class.oid
    from json_array_elements(nullif(current_setting('inboxd.names', true), '')::json) as name
    join pg_namespace on nspname = name ->> 0
    join pg_class on relnamespace = pg_namespace.oid and relname = (name ->> 1)::name
    where relkind in ('r', 'p', 'f', 'm')  -- a view, index, sequence or type is not a table
    union
    -- An inbox has the comment "Managed by inboxd" on one of its columns or partitions.
    select pg_class.oid
    from marked
    left join pg_inherits on inhrelid = marked.oid
    join pg_class on pg_class.oid = case when objsubid > 0 then marked.oid else inhparent end
    where current_setting('inboxd.only_names', true) is distinct from 'on'
      and relkind = 'p' and not relispartition and relpersistence <> 't'
      and (objsubid > 0 or relname !~ '_filter$')  -- skips the parent of the filter tables
    union
    -- A former inbox still has inboxd's triggers, and no copy of it may take its functions.
    select tgrelid from pg_trigger join pg_class on pg_class.oid = tgrelid
    where current_setting('inboxd.only_names', true) is distinct from 'on'
      and tgname = 'inboxd_update' and not relispartition and relpersistence <> 't'
  ))
),

-- 2. The relations to describe: partitions, the guard's objects with the saved rows of holds, and
-- detached partitions.
member (oid, parent, purpose) as (
  select inhrelid, parent.oid, 'partition' from parent join pg_inherits on inhparent = parent.oid
  union all
  select object.oid, parent.oid, 'guard'
  from parent
  cross join lateral (
    select oid from pg_class
    where relname > (prefix || '_f')::name and relname < (prefix || '_m')::name
      and relnamespace = our_schema
      and substr(relname, length(prefix) + 1) ~ '^_(latest|filter(_[0-9]+)?|held_[0-9]+)$'
    offset 0
  ) as object
  union all
  -- A detached partition is recognized by inboxd's comment, or else by inboxd's trigger on it.
  select oid, null, 'detached'
  from (
    select oid from marked where objsubid = 0
    union
    select tgrelid from pg_trigger where tgname = 'inboxd_change'
  ) as ours
  join pg_class using (oid)
  where current_setting('inboxd.only_names', true) is distinct from 'on'
    and not relispartition and relkind in ('r', 'p')
    and relname !~ '_filter(_[0-9]+)?$|_held_[0-9]{8}$'
),
-- For the Rust type `Descendant`: the partitions at all levels, the filters and the saved rows.
descendants as materialized (
  with recursive tree (oid, parent, purpose) as (
    select oid, parent, purpose from member
    where purpose = 'partition' or purpose = 'guard'
      and strpos(obj_description(oid, 'pg_class'), 'Managed by inboxd') > 0
    union all
    select inhrelid, parent, purpose from tree join pg_inherits on inhparent = oid
    where purpose = 'partition'
  )
  select parent, json_agg(json_build_object(
    'name', format('%s.%I', relnamespace::regnamespace, relname),
    'has_messages', purpose = 'partition' and relkind = 'r',
    'has_row_security', relrowsecurity,
    'has_policies', relrowsecurity and exists (select from pg_policy where polrelid = tree.oid),
    'replica_identity', relreplident,
    'has_identity_index', exists (
      select from pg_index where indrelid = tree.oid
        and case relreplident when 'i' then indisreplident else indisprimary end
    )
  ) order by relname) as list
  from tree join pg_class using (oid)
  where relkind in ('r', 'p')
  group by parent
),
-- For the Rust type `Attachment`: the tables that store an inbox's rows, at all levels.
-- sql/guard/record_attachments.sql computes the same versions.
attachments as materialized (
  with recursive tree (oid, parent, partition, attached_by) as (
    select inhrelid, inhparent, inhrelid, xmin from pg_inherits
    where inhparent = any (array(select oid from parent)) and not inhdetachpending
    union all
    select inhrelid, parent, partition, pg_inherits.xmin
    from tree join pg_inherits on inhparent = oid and not inhdetachpending
  )
  select parent, json_agg(json_build_object(
    'oid', tree.oid::bigint,
    'name', format('%s.%I', relnamespace::regnamespace, relname),
    'partition', partition::bigint,
    'version', format('%s:%s/%s', tree.oid, attached_by, guard.xmin),
    'guard_version', guard.xmin,
    'is_guard_disabled', (tgenabled <> 'A') is true
  ) order by tree.oid) as list
  from tree
  cross join lateral (
    select relnamespace, relname, relkind from pg_class where oid = tree.oid offset 0
  ) as class
  left join lateral (
    select xmin, tgenabled from pg_trigger
    where tgrelid = tree.oid and tgname = 'inboxd_guard' offset 0
  ) as guard on true
  where relkind <> 'p'
  group by parent
),

-- 3. Lookups by oid. `granted` lists the privileges of roles other than the owner.
granted as not materialized (
  select
    pg_class.oid,
    json_build_object(
      'role', case grantee when 0 then 'public' else pg_get_userbyid(grantee) end,
      'privilege', privilege_type,
      'bypasses_row_security', grantee in (select oid from pg_roles where rolbypassrls)
    ) as facts
  from pg_class, aclexplode(relacl)
  where grantee <> relowner
),
-- A trigger that a partition inherits is listed only if it is enabled differently from the
-- parent's.
triggers as not materialized (
  select
    tgrelid as oid,
    json_build_object(
      'name', tgname,
      'function', (
        select format('%s.%I', pronamespace::regnamespace, proname) from pg_proc where oid = tgfoid
      ),
      'kind', tgtype,
      'is_enabled', tgenabled in ('O', 'A'),
      'fires_always', tgenabled = 'A',
      'has_condition', tgqual is not null,
      'is_for_other_columns', cardinality(tgattr::smallint[]) > 0 and not exists (
        select from pg_attribute
        where attrelid = tgrelid and attname = 'inbox_day' and attnum = any (tgattr::smallint[])
      )
    ) as facts
  from pg_trigger as copy
  where case tgparentid when 0 then not tgisinternal else (
    select tgenabled <> copy.tgenabled and not tgisinternal
    from pg_trigger where oid = copy.tgparentid
  ) end
),
rules as not materialized (
  select ev_class as oid, rulename from pg_rewrite
  where ev_type = '2' or ev_type = '3' and ev_enabled in ('O', 'A')  -- 2: update, 3: insert
),
-- The plain indexes that stand for former keys are included: see sql/partitions/copy_indexes.sql.
unique_indexes as not materialized (
  select indrelid as oid, indexrelid, indisunique or indisexclusion as is_enforced,
  json_build_object(
    'name', format('%s.%I', index.relnamespace::regnamespace, index.relname),
    'columns', array(
      select attname
      from unnest((indkey::smallint[])[:indnkeyatts - 1]) with ordinality as key (number, position)
      join pg_attribute on attrelid = indrelid and attnum = number
      order by position
    ),
    'is_primary', indisprimary,
    'is_invalid_constraint', not indisvalid and exists (
      select from pg_constraint
      where conrelid = indrelid and conindid = indexrelid and contype in ('p', 'u')
    ),
    'is_valid', indisvalid,
    'is_partial', indpred is not null,
    'has_expressions', indexprs is not null,
    'is_deferrable_or_exclusion', not indimmediate or indisexclusion,
    'origin', (
      select json_build_object(
        'table', format('%s.%I', owner.relnamespace::regnamespace, owner.relname),
        'name', (select relname from pg_class where oid = root.indexrelid)
      )
      from pg_index as root join pg_class as owner on owner.oid = root.indrelid
      where root.indexrelid = coalesce(pg_partition_root(index.oid), index.oid)
    )
  ) as facts
  from pg_index join pg_class index on index.oid = indexrelid
  where (indisunique or indisexclusion) and indisready
    or indisvalid and starts_with(index.relname, 'inboxd_serial_')
),
-- The checks and foreign keys of a single partition, without checks that only repeat its bounds.
own_constraints as (
  select
    inhrelid as oid,
    json_agg(json_build_object('table', conrelid::regclass, 'name', conname)) as list
  from pg_constraint
  cross join unnest(array[conrelid, confrelid]) as partition_oid
  join pg_inherits on inhrelid = partition_oid
  join parent on parent.oid = inhparent
  where contype in ('c', 'f') and conparentid = 0 and coninhcount = 0
    and not (contype = 'c' and convalidated and conkey is not distinct from array(
      select attnum from pg_attribute where attrelid = conrelid and attname = (
        select attname from pg_attribute where attrelid = parent.oid and attnum = range_column
      )
    ))
  group by inhrelid
),

-- 4. For the Rust type `Relation`: one list of relations for each parent and purpose.
relations as materialized (
  select parent, purpose, json_agg(facts) as list
  from member
  join lateral (select * from pg_class where oid = member.oid offset 0) as pg_class using (oid)
  left join own_constraints using (oid)
  left join pg_inherits on inhrelid = oid
  cross join lateral (
    select
      member.oid::bigint,
      format('%s.%I', relnamespace::regnamespace, relname) as name,
      pg_get_userbyid(relowner) as owner,
      (relacl is null or has_table_privilege(relowner, member.oid, 'select')
        and has_table_privilege(relowner, member.oid, 'update')) is false as owner_lacks_rights,
      (
        select description from pg_description
        where objoid = member.oid and classoid = 'pg_class'::regclass and objsubid = 0
      ) as comment,
      array(select facts from granted where oid = member.oid and relacl is not null) as grants,
      -- The partition's bounds, and the state of its attachment to the parent.
      pg_get_expr(relpartbound, 0) as bound,
      coalesce(inhdetachpending, false) as is_detach_pending,
      relkind = 'p' as is_partitioned,
      relpersistence = 'u' as is_unlogged,
      reloptions || array(
        select 'toast.' || unnest(toast.reloptions) from pg_class as toast
        where toast.oid = pg_class.reltoastrelid
      ) as storage_parameters,
      pg_stat_get_last_vacuum_time(member.oid) as vacuumed_at,  -- only runs use it, uncached
      -- From about 1,000 rows on, the planner prefers an index. version.sql has this test too.
      reltuples between 0 and 500 and pg_stat_get_live_tuples(member.oid) >= 1000
        as has_outgrown_statistics,
      (select count(*) from pg_index where indrelid = member.oid) as index_count,
      array(
        select facts from unique_indexes where oid = member.oid and is_enforced order by indexrelid
      ) as unique_indexes,
      array(
        select facts from unique_indexes where oid = member.oid and not is_enforced
        order by indexrelid
      ) as former_keys,
      -- Other objects that can refuse or change a row.
      array(select facts from triggers where oid = member.oid) as triggers,
      array(select rulename from rules where oid = member.oid and relhasrules) as rules,
      coalesce(own_constraints.list, '[]') as constraints,
      -- The relation's columns, its limits if it is a sequence, and properties that affect queries.
      array(
        select array[attname::text, atttypid::regtype::text] from pg_attribute
        where purpose <> 'partition' and attrelid = member.oid and attnum > 0 and not attisdropped
        order by attnum
      ) as columns,
      (
        select array[seqmin, seqmax] from pg_sequence where seqrelid = member.oid and relkind = 'S'
      ) as limits,
      relforcerowsecurity or relhassubclass as may_hide_or_add_rows,
      case when relchecks = 0 or pg_get_userbyid(relowner) = session_user then false else exists (
        select from pg_constraint
        join pg_depend on classid = 'pg_constraint'::regclass and objid = pg_constraint.oid
        where conrelid = member.oid and refclassid in ('pg_proc'::regclass, 'pg_operator'::regclass)
      ) end as has_check_with_foreign_code
  ) as facts
  group by parent, purpose
),

-- 5. For the Rust type `Parent`: one row for each table of part 1.
facts as (
  select
    oid::bigint,
    format('%s.%I', relnamespace::regnamespace, relname) as name,
    -- The owner and its privileges.
    json_build_object(
      'name', pg_get_userbyid(relowner),
      'is_available', pg_has_role(session_user, relowner, case
        when current_setting('server_version_num')::int < 160000 then 'member' else 'set'
      end)
    ) as owner,
    has_schema_privilege(relowner, coalesce(our_schema, relnamespace), 'create')
      as owner_may_create,
    (
      select bool_or(not has_table_privilege(relowner, oid, privilege)) is true
      from unnest(array['select', 'insert', 'update']) as privilege
    ) as owner_lacks_rights,
    array(
      select nspname from pg_namespace
      where oid in (our_schema, relnamespace) and not has_schema_privilege(relowner, oid, 'usage')
    ) as schemas_closed_to_owner,
    has_database_privilege(relowner, current_database(), 'create') as owner_may_create_schemas,
    exists (
      select from pg_class
      where relname = 'inboxes' and relnamespace = to_regnamespace('inboxd')
        and has_table_privilege(parent.relowner, oid, 'insert')
    ) as owner_may_use_control_schema,
    current_database() as database,
    (select not datallowconn from pg_database where datname = current_database())
      as is_database_closed,
    (select datconnlimit = 0 from pg_database where datname = current_database())
      as is_connection_limit_zero,
    (select attname from pg_attribute where attrelid = oid and attnum = range_column)
      as range_column,
    policy_comment,
    array(
      select json_build_object(
        'name', attname, 'is_not_null', attnotnull, 'is_generated', attgenerated <> '',
        'declared_type', format_type(atttypid, atttypmod),
        'default', (
          select pg_get_expr(adbin, 0) from pg_attrdef
          where adrelid = attrelid and adnum = attnum and attgenerated = ''
        ),
        'base_type', format('%s.%I', base.typnamespace::regnamespace, base.typname),
        'is_enum', base.typtype = 'e',
        'is_identity', attidentity <> '',
        'comment', col_description(attrelid, attnum)
      )
      from pg_attribute
      join pg_type declared on declared.oid = atttypid
      join pg_type base on base.oid = coalesce(nullif(declared.typbasetype, 0), atttypid)
      where attrelid = parent.oid and attnum > 0 and not attisdropped
      order by attnum
    ) as columns,
    -- The privileges of roles other than the owner.
    array(select facts from granted where oid = parent.oid) as grants,
    (select spcname from pg_tablespace where oid = reltablespace) as tablespace,
    relreplident as replica_identity,
    relrowsecurity as has_row_security,
    relforcerowsecurity as forces_row_security,
    current_setting('server_version_num')::int as server_version,
    array(
      select facts from unique_indexes where oid = parent.oid and is_enforced order by indexrelid
    ) as unique_indexes,
    -- The columns that have a sequence, and are in an index.
    array(
      select json_build_object(
        'column', id.attname, 'name', used.oid::regclass, 'oid', used.oid::bigint,
        'needs_scan', indexes.needs_scan,
        'is_readable', (
          select has_table_privilege(owner.relowner, used.oid, 'select')
            and has_schema_privilege(owner.relowner, sequence.relnamespace, 'usage')
          from pg_class as owner, pg_class as sequence
          where owner.oid = parent.oid and sequence.oid = used.oid
        ) is true)
      from (
        select adnum, refobjid from pg_attrdef
        join pg_depend on classid = 'pg_attrdef'::regclass and objid = pg_attrdef.oid
        where adrelid = parent.oid and refclassid = 'pg_class'::regclass and refobjsubid = 0
        union all
        select refobjsubid, objid from pg_depend  -- the sequence of an identity column
        where refclassid = 'pg_class'::regclass and refobjid = parent.oid
          and classid = refclassid and deptype = 'i' and refobjsubid > 0
      ) as used (number, oid)
      join pg_attribute as id on attrelid = parent.oid and attnum = number
      cross join lateral (
        with recursive tree (oid) as (
          select parent.oid
          union all
          select inhrelid from tree join pg_inherits on inhparent = tree.oid
        )
        select bool_or(is_first is not null) as is_indexed,
          bool_or(is_first is not true
            and (select relkind <> 'p' from pg_class where oid = tree.oid)) as needs_scan
        from tree, lateral (
          select bool_or(attnum = indkey[0] and indpred is null
            and (select relam from pg_class where oid = indexrelid) = 403)  -- a B-tree
          from pg_index
          join pg_attribute on attrelid = indrelid and attnum = any (indkey)
          where indrelid = tree.oid and attname = id.attname and indisvalid
        ) as of_table (is_first)
      ) as indexes
      where indexes.is_indexed
      order by id.attnum
    ) as indexed_sequences,
    -- Detect a distributed table by Citus's trigger. A query on Citus's own catalog would fail
    -- where Citus is not installed.
    case
      when exists (
        select from pg_trigger join pg_proc on pg_proc.oid = tgfoid
        where tgrelid = parent.oid and proname = 'citus_truncate_trigger'
      ) then 'distributed'
      when current_setting('citus.version', true) is not null then 'installed'
      else 'absent'
    end as citus,
    -- Foreign keys, triggers and rules.
    array(
      select distinct case conrelid when parent.oid then confrelid else conrelid end::regclass
      from pg_depend
      join pg_constraint on pg_constraint.oid = objid and contype = 'f' and conparentid = 0
      where refclassid = 'pg_class'::regclass and refobjid = parent.oid
        and classid = 'pg_constraint'::regclass
    ) as related_tables,
    array(
      select json_build_object('table', conrelid::regclass, 'name', conname)
      from pg_constraint
      where conrelid = parent.oid and contype = 'f' and conparentid = 0
      order by conname
    ) as foreign_keys,
    array(
      with recursive tree (oid, depth) as (
        select parent.oid, 0
        union all
        select link.inhrelid, tree.depth + 1
        from tree join pg_inherits as link on link.inhparent = tree.oid
      )
      select json_build_object('table', key.conrelid::regclass, 'name', key.conname)
      from tree
      join pg_constraint as key on key.confrelid = tree.oid and key.conparentid = 0
      where tree.depth <> 1  -- `own_constraints` has the keys to the direct partitions
      group by key.conrelid, key.conname order by key.conname
    ) as incoming_foreign_keys,
    exists (
      select from pg_constraint where conrelid = parent.oid and contype = 'c' and not convalidated
    ) as has_unvalidated_check,
    array(select facts from triggers where oid = parent.oid) as triggers,
    array(select rulename from rules where oid = parent.oid) as rules,
    array(
      select attname
      from pg_trigger, unnest(tgattr::smallint[]) with ordinality as key (number, position),
        pg_attribute
      where tgrelid = parent.oid and tgname = 'inboxd_key'
        and attrelid = tgrelid and attnum = number
      order by position
    ) as key_trigger_columns,
    -- For the Rust type `OwnObjects`: inboxd's functions, sequence and filter tables.
    case when prefix is not null then json_build_object(
      'names', format('%s.%I', our_schema::regnamespace, prefix),
      'latest_day', (
        select case when has_sequence_privilege(oid, 'select')
          and oid not in (select oid from locked) then pg_sequence_last_value(oid) end
        from pg_class
        where relname = (prefix || '_latest')::name and relnamespace = our_schema and relkind = 'S'
      ),
      'functions', array(
        select json_build_object(
          'name', format('%s.%I', our_schema::regnamespace, proname),
          'owner', pg_get_userbyid(proowner),
          'comment', obj_description(oid, 'pg_proc'),
          'checksum', encode(
            sha256(convert_to(coalesce(pg_get_function_sqlbody(oid), prosrc), 'utf8')), 'hex'
          ),
          'attributes', concat_ws(' ',
            case provolatile when 'v' then 'volatile' when 's' then 'stable' else 'immutable' end,
            case when prosecdef then 'definer' end, array_to_string(proconfig, ' ')
          ),
          'owner_may_execute', has_function_privilege(proowner, oid, 'execute') is true,
          'all_may_execute', has_function_privilege('public', oid, 'execute') is true,
          'others_may_execute', proacl is null
            or exists (select from aclexplode(proacl) where grantee <> proowner)
        )
        from pg_proc
        where pronamespace = our_schema and pronargs = 0 and proname = any (array[
          prefix || '_guard', prefix || '_day', prefix || '_keep_key', prefix || '_note_change',
          prefix || '_check_ctid', prefix || '_save_row'
        ]::name[])
      ),
      'relations', coalesce(of_guard.list, '[]')
    ) end as objects,
    coalesce(partitions.list, '[]') as partition_relations,
    -- No `alter table` updates the catalog's row for a system column.
    (
      select format('%s:%s', attrelid, xmin) from pg_attribute
      where attrelid = parent.oid and attname = 'ctid'
    ) as table_version,
    (select xmin from pg_trigger where tgrelid = parent.oid and tgname = 'inboxd_guard')
      as guard_version,
    coalesce(attachments.list, '[]') as attachments,
    coalesce(descendants.list, '[]') as descendants
  from parent
  left join attachments on attachments.parent = oid
  left join descendants on descendants.parent = oid
  left join relations partitions on partitions.parent = oid and partitions.purpose = 'partition'
  left join relations of_guard on of_guard.parent = oid and of_guard.purpose = 'guard'
  order by oid
)
select
  array(select to_json(facts) from facts) as tables,
  coalesce((select list from relations where purpose = 'detached'), '[]') as detached
