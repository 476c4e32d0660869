-- version: a text that changes whenever the result of tables.sql or of a test insert may. It costs
-- a small part of those. Each change of a catalog row gives that row another xmin.
with marked as materialized (
  select objoid as oid, xmin from pg_description
  where objoid >= 16384 and strpos(description, 'Managed by inboxd') > 0
),
ours as materialized (
  select oid from marked
  union
  select unnest(array[inhrelid, inhparent]) from pg_inherits
  where inhparent in (select oid from marked) or inhrelid in (select oid from marked)
  union
  select oid from pg_class where relname = any (array[{names}]::name[])
),
relation as materialized (
  select oid, xmin, relkind, relispartition from pg_class where oid in (table ours)
),
locked as materialized ({locked}),
namespace as materialized (select oid, xmin from pg_namespace where nspname !~ '^pg_.*temp_'),
definition as (
  select xmin from marked
  union all select xmin from relation
  union all select xmin from namespace
  union all select xmin from pg_attribute
    where attrelid = any (array(select oid from relation where not relispartition)) and attnum > 0
  union all select xmin from pg_attrdef where adrelid in (table ours)
  union all select xmin from pg_constraint
    where conrelid in (table ours) or confrelid in (table ours) or contypid <> 0
  union all select xmin from pg_index where indrelid in (table ours)
  union all select xmin from pg_inherits where inhrelid in (table ours)
  union all select xmin from pg_policy where polrelid in (table ours)
  union all select xmin from pg_rewrite where ev_class in (table ours)
  union all select xmin from pg_sequence where seqrelid in (table ours)
  union all select xmin from pg_trigger where tgrelid in (table ours)
  union all select xmin from pg_proc where pronamespace in (select oid from namespace)
  union all select xmin from pg_publication
  union all select xmin from pg_publication_rel
  union all select xmin from pg_auth_members
  union all select xmin from pg_db_role_setting
  union all select xmin from pg_database where datname = current_database()
)
select concat_ws(' ',
  (select sum(xmin::text::bigint) from definition),
  (select sum(hashtext(concat(pg_roles, rolvaliduntil < now()))) from pg_roles),
  (
    select sum(case when has_sequence_privilege(oid, 'select') then pg_sequence_last_value(oid) end)
    from relation
    where relkind = 'S' and oid not in (table locked)
  ),
  (
    select sum(hashtext(concat(used, (select xmin from pg_class where oid = used.oid))))
    from relation as parent, lateral ({sequences}) as used where relkind = 'p'
  ),
  pg_conf_load_time()
)
