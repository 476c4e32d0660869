-- description: everything that pg_dump prints for a table, as one row for each part. An undo reads
-- the inbox and its own result with this query, and commits only if the two agree. So the query
-- leaves out what inboxd has added to an inbox and its partitions, and names the indexes and
-- constraints of a partition as the inbox does. src/service/adopt/undo/description.rs lists the
-- kinds.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
with source as materialized (
  select *, relkind = 'p' or relispartition as is_inbox_or_partition,
    (select attnum from pg_attribute where attrelid = oid and attname = 'inbox_day') as day_column
  from pg_class
  where oid =
    regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
),
-- Each of these lists is found by the table's oid, so that a large catalog does not slow it down.
columns as materialized (
  select attrelid, attnum, attname, atttypid, atttypmod, attcollation, attnotnull, attgenerated,
    attidentity, attstorage, attcompression, attstattarget, attacl,
    -- Debian's PostgreSQL 15.20 sets this option on every column, and pg_dump leaves it out.
    array(select option from unnest(attoptions) as option where option !~ '^pg_attver=') as options
  from pg_attribute
  where attrelid = (select oid from source) and not attisdropped
    and (attname <> 'inbox_day' or not (select is_inbox_or_partition from source))
),
constraints as materialized (
  select oid, contype, convalidated, conindid,
    coalesce(
      (select conname from pg_constraint where oid = own.conparentid),
      -- pg_upgrade to PostgreSQL 18 names each not-null constraint after its own table.
      (select conname from pg_constraint
       where own.contype = 'n' and contype = 'n'
         and conrelid = (select inhparent from pg_inherits where inhrelid = own.conrelid limit 1)
         and pg_get_constraintdef(oid) = pg_get_constraintdef(own.oid)),
      conname
    ) as name
  from pg_constraint as own
  where conrelid = (select oid from source) and contype <> 't'
    -- A foreign key to a partitioned table has a further row for each of those partitions.
    and conrelid is distinct from (select conrelid from pg_constraint where oid = own.conparentid)
    and not (contype in ('c', 'n') and conkey = array[(select day_column from source)]
      and (select is_inbox_or_partition from source)) is true
),
indexes as materialized (
  select indexrelid as oid, indisunique, indisclustered, indisreplident, index.reltablespace,
    indisunique and index.relkind = 'i' and not index.relispartition as is_key,
    coalesce(
      (select relname from pg_class
       where oid = (select inhparent from pg_inherits where inhrelid = indexrelid)),
      index.relname
    ) as name,
    substr(pg_get_indexdef(indexrelid), 1 + length(format('CREATE %sINDEX %I ON %s%s.%I ',
      case when indisunique then 'UNIQUE ' end, index.relname,
      case index.relkind when 'I' then 'ONLY ' end,
      (select relnamespace::regnamespace from source), (select relname from source)
    ))) as definition
  from pg_index
  cross join lateral (select * from pg_class where oid = indexrelid offset 0) as index
  where indrelid = (select oid from source) and (indisvalid or index.relkind = 'I')
),
dependents as materialized (
  select classid, objid, refobjsubid, deptype from pg_depend
  where refclassid = 'pg_class'::regclass and refobjid = (select oid from source)
),
sequences as materialized (
  select objid as oid, objid::regclass::text as name, attname, attidentity, sequence.*
  from dependents
  join columns on attnum = refobjsubid
  cross join lateral (select * from pg_sequence where seqrelid = objid offset 0) as sequence
  where classid = 'pg_class'::regclass and deptype in ('a', 'i')
),
triggers as materialized (
  select oid, tgname, tgenabled from pg_trigger
  where tgrelid = (select oid from source) and not tgisinternal
    and (tgname !~ '^inboxd_' or not (select is_inbox_or_partition from source))
),
policies as materialized (
  select * from pg_policy where polrelid = (select oid from source)
),
statistics as materialized (
  select oid, format('%s.%I', stxnamespace::regnamespace, stxname) as name, stxowner, stxstattarget,
    stxowner = (select relowner from source)
      and has_schema_privilege(stxowner, stxnamespace, 'create') as is_movable
  from pg_statistic_ext where stxrelid = (select oid from source)
),
privileges as materialized (
  select object, grantor, grantee, privilege_type, is_grantable
  from (
    select '', relacl from source
    union all
    select ' on the column ' || attname, attacl from columns
    union all
    select ' on the sequence ' || name, (select relacl from pg_class where oid = sequences.oid)
    from sequences
  ) as granted (object, acl)
  cross join aclexplode(acl)
  where grantee <> (select relowner from source) or starts_with(object, ' on the column')
),
-- The objects that can have a comment or a security label, or depend on an extension.
objects (comment_kind, name, class, oid, number) as materialized (
  select 'comment', 'the table', 'pg_class'::regclass, oid, 0 from source
  union all
  select 'comment', 'the column ' || attname, 'pg_class', attrelid, attnum from columns
  union all
  select 'comment', 'the sequence ' || name, 'pg_class', oid, 0 from sequences
  union all
  select 'comment', 'the trigger ' || tgname, 'pg_trigger', oid, 0 from triggers
  union all
  select 'comment', 'the policy ' || polname, 'pg_policy', oid, 0 from policies
  union all
  select 'comment', 'the statistics ' || name, 'pg_statistic_ext', oid, 0
  from statistics where is_movable
  union all
  select 'comment', 'the constraint ' || name, 'pg_constraint', oid, 0
  from constraints where contype not in ('p', 'u')
  union all
  select 'comment', 'the index ' || name, 'pg_class', oid, 0 from indexes where not is_key
  union all
  select 'key_comment', name, 'pg_constraint', oid, 0 from constraints where contype in ('p', 'u')
  union all
  select 'key_index_comment', name, 'pg_class', oid, 0 from indexes where is_key
),
parts (kind, name, definition) as (
  select kind, ''::text, definition
  from source, lateral (values
    ('owner', relowner::regrole::text),
    ('persistence', case relpersistence when 'u' then 'unlogged' end),
    ('access_method', (select amname::text from pg_am where oid = relam and amname <> 'heap')),
    ('tablespace', (select spcname::text from pg_tablespace where oid = reltablespace)),
    ('row_security', case when relrowsecurity then 'enabled' end),
    ('forced_row_security', case when relforcerowsecurity then 'forced' end),
    ('replica_identity', case relreplident when 'f' then 'full' when 'n' then 'nothing' end),
    ('storage_parameters', nullif(array_to_string(reloptions || array(
      select 'toast.' || unnest(toast.reloptions) from pg_class as toast
      where toast.oid = source.reltoastrelid
    ), ', '), '')),
    ('column_order', (
      select string_agg(quote_ident(attname), ', ' order by attnum) from columns where attnum > 0
    ))
  ) as property (kind, definition)

  union all
  select kind, attname::text, definition
  from columns
  cross join lateral (select * from pg_type where oid = atttypid offset 0) as type
  cross join lateral (
    select (select pg_get_expr(adbin, adrelid) from pg_attrdef
      where adrelid = attrelid and adnum = attnum)
  ) as attrdef (expression)
  cross join lateral (values
    ('column', concat_ws(' ',
      format_type(atttypid, atttypmod),
      'collate ' || nullif(attcollation, typcollation)::regcollation::text,
      case when attnotnull then 'not null' end,
      case attgenerated when 's' then 'stored as ' when 'v' then 'virtual as ' end || expression
    )),
    ('default', case when attgenerated = '' then expression end),
    ('column_settings', nullif(concat_ws(', ',
      'storage ' || nullif(attstorage, typstorage)::text,
      case attcompression when 'p' then 'compression pglz' when 'l' then 'compression lz4' end,
      'statistics ' || nullif(attstattarget, -1),
      nullif(array_to_string(options, ', '), '')
    ), ''))
  ) as property (kind, definition)
  where attnum > 0

  union all
  select 'sequence', name, format(
    '%s %I, %s, start %s, increment %s, from %s to %s, cache %s%s',
    case attidentity when 'a' then 'always for' when 'd' then 'by default for' else 'owned by' end,
    attname, seqtypid::regtype, seqstart, seqincrement, seqmin, seqmax, seqcache,
    case when seqcycle then ', cycle' end
  )
  from sequences

  union all
  select kind, name, definition
  from constraints, lateral (values
    ('constraint', regexp_replace(pg_get_constraintdef(oid), ' NOT VALID$', '')),
    ('validation', case when not convalidated then 'not valid' end)
  ) as property (kind, definition)
  where contype not in ('p', 'u')

  union all
  select property.kind, name, property.definition
  from indexes, lateral (values
    (case when is_key then 'key' else 'index' end, coalesce(
      (select case contype when 'p' then 'primary key ' else 'unique constraint ' end
       from constraints where conindid = indexes.oid and contype in ('p', 'u')),
      case when indisunique then 'unique index ' else '' end
    ) || indexes.definition),
    ('index_tablespace', (select spcname::text from pg_tablespace where oid = reltablespace)),
    ('cluster', case when indisclustered then 'clustered' end),
    ('identity_index', case when indisreplident then 'replica identity' end),
    (case when is_key then 'key_statistics' else 'index_statistics' end, (
      select string_agg(format('alter %s set statistics %s', attnum, attstattarget), ', '
        order by attnum)
      from pg_attribute where attrelid = indexes.oid and attstattarget >= 0
    ))
  ) as property (kind, definition)

  union all
  select 'trigger', tgname, pg_get_triggerdef(oid) || case tgenabled
    when 'D' then ', disabled' when 'A' then ', always' when 'R' then ', on replicas' else ''
  end
  from triggers

  union all
  select 'policy', polname, concat_ws(' ',
    case when not polpermissive then 'as restrictive' end,
    case polcmd
      when 'r' then 'for select' when 'a' then 'for insert'
      when 'w' then 'for update' when 'd' then 'for delete'
    end,
    (
      select 'to ' || string_agg(coalesce(nullif(role, 0)::regrole::text, 'public'), ', '
        order by role::regrole::text)
      from unnest(polroles) as role
    ),
    'using (' || pg_get_expr(polqual, polrelid) || ')',
    'with check (' || pg_get_expr(polwithcheck, polrelid) || ')'
  )
  from policies

  union all
  select 'rule', rulename, pg_get_ruledef(oid)
  from pg_rewrite where ev_class = (select oid from source)

  union all
  select case when is_movable then 'statistics' else 'foreign_statistics' end, name, concat_ws(', ',
    regexp_replace(pg_get_statisticsobjdef(oid), '^(.*) FROM .*$', '\1'),
    'target ' || nullif(stxstattarget, -1),
    'owner ' || stxowner::regrole::text
  )
  from statistics

  union all
  select case when grantor = relowner then 'grant' else 'delegated_grant' end,
    coalesce(nullif(grantee, 0)::regrole::text, 'public') || object
      || coalesce(' by ' || nullif(grantor, relowner)::regrole::text, ''),
    string_agg(concat(lower(privilege_type), case when is_grantable then ' with grant option' end),
      ', ' order by privilege_type)
  from privileges, source
  group by object, grantor, grantee, relowner

  union all
  select 'revoked_privilege', lower(privilege_type), 'revoked'
  from source, aclexplode(acldefault('r', relowner))
  where relacl is not null and privilege_type not in (
    select privilege_type from aclexplode(relacl) where grantee = relowner
  )

  union all
  select 'publication', (select pubname from pg_publication where oid = member.prpubid), member.sent
  -- PostgreSQL 14 has no row filters and no column lists. There the query finds these two nulls.
  from (select null::pg_node_tree as prqual, null::int2vector as prattrs) as fallback
  cross join dependents
  cross join lateral (
    select prpubid, concat_ws(' ',
      coalesce((
        select string_agg(quote_ident(attname), ', ' order by attnum)
        from columns where attnum = any (prattrs::smallint[])
      ), 'all columns'),
      'where ' || pg_get_expr(prqual, prrelid)
    ) as sent
    from pg_publication_rel where oid = objid offset 0
  ) as member
  where classid = 'pg_publication_rel'::regclass and refobjsubid = 0

  union all
  select kind, name, definition
  from objects, lateral (values
    (comment_kind, (
      select description from pg_description
      where objoid = objects.oid and classoid = class and objsubid = number
    )),
    ('security_label', (
      select string_agg(provider || ': ' || label, ', ' order by provider) from pg_seclabel
      where objoid = objects.oid and classoid = class and objsubid = number
    )),
    ('extension', (
      select string_agg(extname, ', ' order by extname)
      from pg_depend join pg_extension on pg_extension.oid = refobjid
      where classid = class and objid = objects.oid and number = 0 and deptype in ('e', 'x')
    ))
  ) as property (kind, definition)

  -- An ordinary table cannot have these, because it loses the column.
  union all
  select distinct 'use_of_day', pg_describe_object(classid, objid, 0), 'uses inbox_day'
  from source, dependents
  where relkind = 'p' and refobjsubid = day_column and (
    (classid, objid) in (select class, oid from objects where oid <> source.oid)
    or classid = 'pg_attrdef'::regclass and deptype = 'n'
  )
)
select kind, name, definition from parts where definition is not null
