-- definitions: statements that recreate what `create table … (like …)` does not copy, such as
-- grants and triggers. They refer to the table by name, so they apply to a new table that takes the
-- name.
-- The query reads the table `inbox`, or the one named with `set inboxd."table" = 'orders'`.
select
  array(
    select pg_get_indexdef(indexrelid) from pg_index
    where indrelid = source.oid and indisvalid and not indisunique
    union all
    select format('alter table %s add constraint %I %s', name, conname, pg_get_constraintdef(oid))
    from pg_constraint where conrelid = source.oid and contype = 'f' and conparentid = 0
  ) as indexes_and_foreign_keys,
  array(
    select format('drop index %s', indexrelid::regclass) from pg_index
    where indrelid = source.oid and not indisunique
  ) as drop_indexes,
  array(
    select format('drop policy %I on %s', polname, name) from pg_policy where polrelid = source.oid
    union all
    select format('drop trigger %I on %s', tgname, name) from pg_trigger
    where tgrelid = source.oid and not tgisinternal
    union all
    select format(
      'revoke all on %s from %s cascade', name, coalesce(quote_ident(rolname), 'public')
    )
    from pg_attribute cross join aclexplode(attacl) left join pg_roles on pg_roles.oid = grantee
    where attrelid = source.oid and grantee <> relowner
  ) as drop_properties,
  array(
    select format(
      'grant %s%s on %s to %s%s', privilege_type, columns, object,
      coalesce(quote_ident(rolname), 'public'), case when is_grantable then ' with grant option' end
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
    left join pg_roles on pg_roles.oid = grantee
    where grantee <> relowner
    union all
    select format(
      'create policy %I on %s as %s for %s to %s%s%s', policyname, name, permissive, cmd,
      (select string_agg(quote_ident(role), ', ') from unnest(roles) as role),
      ' using (' || qual || ')', ' with check (' || with_check || ')'
    )
    from pg_policies
    where tablename = relname and quote_ident(schemaname) = relnamespace::regnamespace::text
    union all
    -- Set row-level security either way, because an event trigger may have enabled it on the new
    -- table.
    select format(
      'alter table %s %s row level security', name,
      case when relrowsecurity then 'enable' else 'disable' end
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
    select format('comment on table %s is %L', name, obj_description(source.oid, 'pg_class'))
  ) as properties
from pg_class source, cast(source.oid as regclass) as name
where source.oid =
  regclassin(coalesce(nullif(current_setting('inboxd.table', true), ''), 'inbox')::cstring)
