-- adoptable: what an adoption needs to know about a table that is in use; no row if there is none.
with leaf as (
    -- The table itself, or those of its partitions that hold rows.
    select
        part.oid as relid,
        substring(pg_get_expr(relpartbound, part.oid) from 'FROM \(''(\d{4}-[^'']*)''\)')::timestamptz as lower_bound,
        substring(pg_get_expr(relpartbound, part.oid) from 'TO \(''(\d{4}-[^'']*)''\)$')::timestamptz as upper_bound,
        (select attnum from pg_attribute where attrelid = part.oid and attname = 'message_id') as id_column,
        (select attnum from pg_attribute where attrelid = part.oid and attname = 'processed_at') as time_column
    from pg_class part
    where part.oid = to_regclass({table}) and relkind = 'r'
        or part.oid in (select relid from pg_partition_tree(to_regclass({table})) where isleaf)
),
obstacle (reason, remedy) as (
    select 'it is not a table of its own', 'Choose another name for the inbox, or move it away'
    from pg_class
    where oid = to_regclass({table}) and (relkind not in ('r', 'p') or relispartition or exists (
        select from pg_inherits where inhrelid = oid or inhparent = oid and relkind = 'r'
    ))
    union all
    select format('%I must own it', current_user), format('grant %I to %I', pg_get_userbyid(relowner), current_user)
    from pg_class
    where oid = to_regclass({table}) and not pg_has_role(relowner, 'usage')
    union all
    select distinct format('%I must create tables beside it', rolname), format('grant create on schema %I to %I', nspname, rolname)
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    join pg_roles on pg_roles.oid = relowner or rolname = current_user -- the new tables get the same owner
    where pg_class.oid = to_regclass({table}) and not has_schema_privilege(rolname, relnamespace, 'create')
        and not (select rolsuper from pg_roles where rolname = current_user)
    union all
    select format('it has no column %s of type %s', wanted.name, wanted.type), 'Add or rename the column'
    from (
        values ('message_id', 'uuid'), ('topic', 'character varying'), ('processed_at', 'timestamp with time zone')
    ) wanted (name, type)
    where not exists (
        select from pg_attribute
        where attrelid = to_regclass({table}) and attname = wanted.name
            and (format_type(atttypid, null) = wanted.type or wanted.name = 'topic' and atttypid = 'text'::regtype)
    )
    union all
    select format('new rows need a value for its column %I', attname), format('alter table %s alter column %I set default …', {table}, attname)
    from pg_attribute
    where attrelid = to_regclass({table}) and attnum > 0 and not attisdropped and attnotnull and not atthasdef
        and attidentity = '' and attname not in ('message_id', 'topic')
    union all
    select
        format('its identity column %I would begin at 1 again', attname),
        format('alter table %s alter column %I drop identity, and give it a sequence of your own as default', {table}, attname)
    from pg_attribute
    where attrelid = to_regclass({table}) and attnum > 0 and not attisdropped and attidentity <> ''
    union all
    select
        format('`on conflict do nothing` would lose new messages by its unique index %s', indexrelid::regclass),
        'Drop the index, or make it an ordinary one. If consumers share the table, give each an inbox of its own'
    from leaf
    join pg_index on indrelid = relid and (indisunique or indisexclusion) and (
        id_column <> all (indkey) or not (indkey::smallint []) [:indnkeyatts - 1] <@ array[id_column, time_column]
    )
    union all
    select distinct format('it is partitioned by %s', pg_get_partkeydef(partrelid)), 'Copy it into an ordinary table first'
    from pg_partition_tree(to_regclass({table}))
    join pg_partitioned_table on partrelid = relid and pg_get_partkeydef(partrelid) <> 'RANGE (processed_at)'
    union all
    select format('its constraint %I does not hold for all rows', conname), 'Validate the constraint, or drop it'
    from pg_constraint
    where conrelid = to_regclass({table}) and contype = 'c' and (not convalidated or connoinherit) and conname <> 'inboxd_adopt'
    union all
    select format('its foreign key %I would not follow to the new days', conname), 'Drop the foreign key'
    from pg_constraint
    where contype = 'f' and to_regclass({table}) in (conrelid, confrelid)
    union all
    select distinct
        format('the view %s would not see the new days', ev_class::regclass), 'Drop the view, and create it again afterwards'
    from pg_depend
    join pg_rewrite on pg_rewrite.oid = objid and classid = 'pg_rewrite'::regclass
    where refobjid = to_regclass({table}) and ev_class <> refobjid
    union all
    select format('the function %s would not see the new days', objid::regprocedure), 'Drop the function, and create it again afterwards'
    from pg_class
    join pg_depend on refobjid in (pg_class.oid, reltype) and classid = 'pg_proc'::regclass
    where pg_class.oid = to_regclass({table})
    union all
    select format('its trigger %I would not see the new days', tgname), 'Drop the trigger, and create it again afterwards'
    from pg_trigger
    where tgrelid = to_regclass({table}) and not tgisinternal and tgname <> 'inboxd_guard'
    union all
    select 'its row-level security would not apply to the new days', 'Disable it, and enable it again afterwards'
    from pg_class
    where oid = to_regclass({table}) and relrowsecurity
    union all
    select format('the publication %I would not contain the new days', pubname), 'Remove the table from it, and add it again afterwards'
    from pg_publication_rel
    join pg_publication on pg_publication.oid = prpubid
    where prrelid = to_regclass({table})
)
select
    pg_get_userbyid(relowner) as owner,
    coalesce((select sum(pg_table_size(relid))::bigint from leaf), 0) as bytes,
    exists (select from pg_trigger where tgrelid = pg_class.oid and tgname = 'inboxd_guard') as guarded,
    exists (
        select from pg_inherits where inhparent = pg_class.oid and obj_description(inhrelid, 'pg_class') = 'Managed by inboxd'
    ) as managed,
    (
        select name
        from generate_series(1, 99) number
        cross join lateral (select concat(relname, '_adopted', '_' || nullif(number, 1))) candidate (name)
        where to_regclass(format('%s.%I', relnamespace::regnamespace, name)) is null
        order by number
        limit 1
    ) as old_name,
    array(
        select part.relname::text
        from leaf
        join pg_class part on part.oid = relid
        where part.relnamespace = pg_class.relnamespace and starts_with(part.relname, pg_class.relname)
            and substr(part.relname, length(pg_class.relname) + 1) ~ '^_(\d{4}_\d\d_\d\d|rest)'
        order by 1
    ) as names_like_ours,
    array(
        select format(
            'grant %s%s on %s to %s%s', privilege_type, columns, {table}, coalesce(quote_ident(rolname), 'public'),
            case when is_grantable then ' with grant option' end
        )
        from (
            select relacl as acl, '' as columns
            union all
            select attacl, format(' (%I)', attname) from pg_attribute where attrelid = pg_class.oid and attacl is not null
        ) granted
        cross join aclexplode(acl)
        left join pg_roles on pg_roles.oid = grantee
        where grantee <> relowner
        union all
        -- Otherwise the old table could not be dropped.
        select format('alter sequence %s owned by %s.%I', objid::regclass, {table}, attname)
        from pg_depend
        join pg_sequence on seqrelid = objid
        join pg_attribute on attrelid = refobjid and attnum = refobjsubid
        where classid = 'pg_class'::regclass and refclassid = classid and refobjid = pg_class.oid and deptype = 'a'
        union all
        select format('comment on table %s is %L', {table}, description)
        from pg_description
        where objoid = pg_class.oid and classoid = 'pg_class'::regclass and objsubid = 0
    ) as belongings,
    array(select format('%s: %s', reason, remedy) from obstacle) as obstacles,
    array(
        select indexrelid::regclass::text from leaf
        join pg_index on indrelid = relid and not indisvalid and indnkeyatts = 1 and indkey [0] = id_column
    ) as invalid_indexes,
    (
        -- Without an index, the guard would read days from end to end whose key begins with the time. It is unique where rows are
        -- inserted.
        select coalesce(json_agg(json_build_array(relid::regclass::text, kind) order by relid), '[]')
        from leaf
        cross join lateral (
            -- The guard may still accept rows of yesterday in the first hour of a day.
            select case when upper_bound <= date_trunc('day', now() - interval '1 hour', 'UTC') then 'index' else 'unique index' end
        ) as needed (kind)
        where not exists (
            select from pg_index
            where indrelid = relid and indisvalid and indkey [0] = id_column and indpred is null
                and (kind = 'index' or indisunique and indnkeyatts = 1)
        )
    ) as missing_indexes,
    -- When its own partitions end, or a gap begins; null if it takes rows of all times.
    (
        select case when bool_and(upper_bound is not null) then coalesce(min(upper_bound) filter (where is_end), max(upper_bound)) end
        from leaf
        cross join lateral (
            select upper_bound > now() and not exists (
                select from leaf next where next.lower_bound <= leaf.upper_bound and next.upper_bound > leaf.upper_bound
            )
        ) as followed (is_end)
    ) as covered_until,
    exists (
        select from pg_attribute where attrelid = pg_class.oid and attname in ('topic', 'processed_at') and not attnotnull
    ) as has_optional_columns,
    array(
        select format('alter column %s set default %s', name, value)
        from (values ('topic', $$''$$), ('processed_at', 'clock_timestamp()')) missing (name, value)
        join pg_attribute on attrelid = pg_class.oid and attname = name and not attnotnull and not atthasdef
    ) as missing_defaults,
    substring(pg_get_constraintdef(ours.oid) from '< ''([^'']*)''')::timestamptz as deadline,
    coalesce(convalidated, false) as validated
from pg_class
left join pg_constraint ours on conrelid = pg_class.oid and conname = 'inboxd_adopt'
where pg_class.oid = to_regclass({table})
