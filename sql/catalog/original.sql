-- original: the parts of an ordinary table that its inbox will not have, and that are lost when the
-- old table expires. An adoption stores them, so that an undo can restore them at any time.
-- It reads the table `inbox`, or the one that is named with `set inboxd."table" = 'orders'`.
select
  name::text as table,
  array(
    select attname from pg_attribute
    where attrelid = name and attnum > 0 and not attisdropped order by attnum
  ) as columns,
  array(
    select json_build_object(
      'name', index.relname,
      'constraint', contype,
      'definition', substr(pg_get_indexdef(indexrelid),
        length(format('CREATE UNIQUE INDEX %I ON %s.%I ',
          index.relname, source.relnamespace::regnamespace, source.relname)))
    )
    from pg_index
    join pg_class as index on index.oid = indexrelid
    left join pg_constraint on conindid = indexrelid and conrelid = indrelid and contype <> 'f'
    where indrelid = name and indisunique and indisvalid
    order by indexrelid
  ) as keys,
  format('alter table %s replica identity %s', name, case relreplident
    when 'f' then 'full' when 'n' then 'nothing'
    else coalesce((
      select format('using index %I', relname) from pg_index join pg_class on oid = indexrelid
      where indrelid = name and indisreplident
    ), 'default')
  end) as replica_identity,
  reloptions as storage_parameters,
  array(
    select format('alter table %s cluster on %I', name, relname)
    from pg_index join pg_class on oid = indexrelid where indrelid = name and indisclustered
    union all
    select format('alter table %s alter %I set statistics %s', name, attname, attstattarget)
    from pg_attribute
    where attrelid = name and attnum > 0 and not attisdropped and attstattarget >= 0
      and attname <> 'inbox_day'
    union all
    select format('alter table %s alter %I set (%s)', name, attname, unnest(attoptions))
    from pg_attribute where attrelid = name and not attisdropped and attname <> 'inbox_day'
    union all
    select pg_get_statisticsobjdef(oid) from pg_statistic_ext where stxrelid = name
    union all
    select format('alter statistics %s.%I set statistics %s', stxnamespace::regnamespace, stxname,
      stxstattarget)
    from pg_statistic_ext where stxrelid = name and stxstattarget >= 0
    union all
    select format('revoke %s on %s from %s', privilege_type, name, source.relowner::regrole)
    from aclexplode(acldefault('r', source.relowner))
    where privilege_type not in (
      select privilege_type from aclexplode(source.relacl) where grantee = source.relowner
    ) and source.relacl is not null
    union all
    -- The comments on its indexes, constraints, policies, triggers, sequences and statistics.
    select format('comment on %s %s is %L',
      regexp_replace(type, '^table | object$', ''), identity, description)
    from pg_description, pg_identify_object(classoid, objoid, 0)
    where objsubid = 0 and type <> 'table' and identity !~ '^inboxd_\w+ on '
      and (classoid, objoid) in (
        select classid, objid from pg_depend
        where refclassid = 'pg_class'::regclass and refobjid = source.oid and deptype in ('a', 'i')
        union all
        select 'pg_class'::regclass, indexrelid from pg_index where indrelid = source.oid
      )
  ) as statements
from pg_class as source, cast(source.oid as regclass) as name
where source.oid =
  regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
