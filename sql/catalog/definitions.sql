-- definitions: statements that recreate what `create table new (like old)` does not copy, such as
-- grants and triggers. They refer to the table by name, so they apply to a new table that takes the
-- name.
-- The query reads the table `inbox`, or the one named with `set inboxd."table" = 'orders'`.
select
  array(
    select pg_get_indexdef(unnest(plain_indexes))
    union all
    select format('alter table %s add constraint %I %s', name, conname, pg_get_constraintdef(oid))
    from pg_constraint where conrelid = source.oid and contype = 'f' and conparentid = 0
  ) as indexes_and_foreign_keys,
  array(
    select format('drop policy %I on %s', polname, name) from pg_policy where polrelid = source.oid
    union all
    select format('drop trigger %I on %s', tgname, name) from pg_trigger
    where tgrelid = source.oid and not tgisinternal
    union all
    select format('revoke all on %s from %s cascade', name,
      case grantee when 0 then 'public' else quote_ident(pg_get_userbyid(grantee)) end)
    from pg_attribute cross join aclexplode(attacl)
    where attrelid = source.oid and grantee <> relowner
    union all
    select format('drop statistics %s.%I', stxnamespace::regnamespace, stxname)
    from pg_statistic_ext where oid = any (movable_statistics)
  ) as drop_properties,
  array(
    select format(
      'grant %s%s on %s to %s%s', privilege_type, columns, object,
      case grantee when 0 then 'public' else quote_ident(pg_get_userbyid(grantee)) end,
      case when is_grantable then ' with grant option' end
    )
    from (
      select name, relacl, ''
      union all
      select name, attacl, format(' (%I)', attname) from pg_attribute
      where attrelid = source.oid and not attisdropped and attname <> 'inbox_day'
      union all
      select identity.oid::regclass, identity.relacl, ''
      from pg_depend join pg_class identity on identity.oid = objid and identity.relkind = 'S'
      where classid = 'pg_class'::regclass and refobjid = source.oid and deptype = 'i'
    ) as granted (object, acl, columns)
    cross join aclexplode(acl)
    where grantee <> relowner or columns <> ''
    union all
    select format(
      'create policy %I on %s as %s for %s to %s%s%s',
      policy.policyname, name.name, policy.permissive, policy.cmd,
      (select string_agg(quote_ident(role), ', ') from unnest(policy.roles) as role),
      ' using (' || policy.qual || ')', ' with check (' || policy.with_check || ')'
    )
    from pg_policies as policy
    where policy.tablename = source.relname
      and quote_ident(policy.schemaname) = source.relnamespace::regnamespace::text
    union all
    -- Set row-level security either way, because an event trigger may have enabled it on the new
    -- table.
    select format(
      'alter table %s %s row level security', name,
      case when relrowsecurity then 'enable' else 'disable' end
    )
    union all
    select format(
      'alter table %s %s row level security', name,
      case when relforcerowsecurity then 'force' else 'no force' end
    )
    union all
    select format(
      '%s; alter table %s %s trigger %I', pg_get_triggerdef(oid), name,
      case tgenabled
        when 'D' then 'disable' when 'A' then 'enable always' when 'R' then 'enable replica'
        else 'enable'
      end,
      tgname
    )
    from pg_trigger where tgrelid = source.oid and not tgisinternal and tgname !~ '^inboxd_'
    union all
    select format('alter table only %s alter %I set statistics %s', name, attname, attstattarget)
    from pg_attribute
    where attrelid = source.oid and attnum > 0 and not attisdropped and attname <> 'inbox_day'
      and attstattarget >= 0
    union all
    select format('alter table only %s alter %I set (%s)', name, attname, option)
    from pg_attribute, unnest(attoptions) as option
    where attrelid = source.oid and not attisdropped and attname <> 'inbox_day'
      and option ~ '^n_distinct'  -- the options that a user can set
    union all
    select format('alter index %s alter %s set statistics %s', attrelid::regclass, attnum,
      attstattarget)
    from pg_attribute where attrelid = any (plain_indexes) and attstattarget >= 0
    union all
    select format('%s; alter statistics %s.%I set statistics %s', pg_get_statisticsobjdef(oid),
      stxnamespace::regnamespace, stxname, coalesce(stxstattarget, -1))
    from pg_statistic_ext where oid = any (movable_statistics)
    union all
    select format('comment on table %s is %L', name, obj_description(source.oid, 'pg_class'))
    union all
    select format('comment on column %s.%I is %L', name, attname, description)
    from pg_description join pg_attribute on attrelid = objoid and attnum = objsubid
    where classoid = 'pg_class'::regclass and objoid = source.oid and attname <> 'inbox_day'
    union all
    select format('comment on %s %s is %L', commented.kind, object.identity, description)
    from (
      select 'index', 'pg_class'::regclass, unnest(plain_indexes)
      union all
      select 'statistics', 'pg_statistic_ext', unnest(movable_statistics)
      union all
      select 'constraint', 'pg_constraint', oid from pg_constraint
      where conrelid = source.oid and contype in ('c', 'f', 'n')
      union all
      select 'policy', 'pg_policy', oid from pg_policy where polrelid = source.oid
      union all
      select 'trigger', 'pg_trigger', oid from pg_trigger
      where tgrelid = source.oid and tgname !~ '^inboxd_'
      union all
      select 'sequence', 'pg_class', seqrelid from pg_depend join pg_sequence on seqrelid = objid
      where classid = 'pg_class'::regclass and refobjid = source.oid and deptype = 'i'
    ) as commented (kind, class, oid)
    join pg_description on classoid = class and objoid = commented.oid
    cross join pg_identify_object(class, commented.oid, 0) as object
  ) as properties
from pg_class source, cast(source.oid as regclass) as name, lateral (
  select
    array(
      select indexrelid from pg_index where indrelid = source.oid and indisvalid and not indisunique
    ) as plain_indexes,
    -- The owner of the table could not drop and create the other statistics.
    array(
      select oid from pg_statistic_ext
      where stxrelid = source.oid and stxowner = relowner
        and has_schema_privilege(relowner, stxnamespace, 'create')
    ) as movable_statistics
) as objects
where source.oid =
  regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
