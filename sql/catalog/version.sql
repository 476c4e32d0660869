-- version: a cheap fingerprint that changes whenever the result of tables.sql, roles.sql or a test
-- insert may change. It sums the xmin of catalog rows, which changes with every update of a row.
-- Like tables.sql, it reads extra table names from the setting `inboxd.names`.
with marked as materialized (
  select objoid as oid, xmin from pg_description
  where objoid >= 16384 and strpos(description, 'Managed by inboxd') > 0
),
-- The relations to watch: inboxes, filter tables, the guards' sequences and detached partitions.
relation as materialized (
  select oid, relkind from pg_class where oid = any (array(
    select coalesce(inhparent, oid) from marked left join pg_inherits on inhrelid = oid
    union
    select oid from pg_class where relname = any (array(
      select (name ->> 1)::name
      from json_array_elements(nullif(current_setting('inboxd.names', true), '')::json) as name
    ))
  ))
),
ours as materialized (
  with recursive tree (oid) as (
    select oid from relation
    union all
    select inhrelid from tree join pg_inherits on inhparent = oid
  )
  select oid from tree
  union
  select tgrelid from pg_trigger where tgname = 'inboxd_change'  -- finds detached partitions too
),
locked as materialized (
  select relation from pg_locks
  where locktype = 'relation' and mode in ('AccessExclusiveLock', 'ShareRowExclusiveLock')
    and database = (select oid from pg_database where datname = current_database())
),
namespace as materialized (select oid, xmin from pg_namespace where nspname !~ '^pg_.*temp_'),
definition as (
  select xmin from ours join (
    select oid, xmin from pg_class
    union all select adrelid, xmin from pg_attrdef
    union all select conrelid, xmin from pg_constraint
    union all select indrelid, xmin from pg_index
    union all select inhrelid, xmin from pg_inherits
    union all select polrelid, xmin from pg_policy
    union all select ev_class, xmin from pg_rewrite
    union all select seqrelid, xmin from pg_sequence
    -- This includes the triggers of foreign keys to our tables.
    union all select tgrelid, xmin from pg_trigger
  ) as of_tables using (oid)
  union all select xmin from marked
  union all select xmin from namespace
  union all select xmin from pg_attribute
    where attrelid = any (array(select oid from relation)) and attnum > 0
  union all select xmin from pg_constraint where contypid > 0
  union all select xmin from pg_proc
    where (oid >= 16384 or proacl is not null) and pronamespace in (select oid from namespace)
  union all select xmin from pg_publication
  union all select xmin from pg_publication_rel
  union all select xmin from pg_depend where refclassid = 'pg_publication'::regclass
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
  -- The partitions that have outgrown their statistics, as in tables.sql.
  (
    select sum(oid::bigint) from pg_class
    where oid = any (array(table ours)) and reltuples between 0 and 500
      and pg_stat_get_live_tuples(oid) >= 1000
  ),
  pg_conf_load_time()
) as version
