-- leftovers: what a former inbox has left, in the order in which it can be dropped: its filters,
-- sequence and functions, and then their schema if inboxd has made it for that inbox. Saved rows
-- are listed too, but are kept. A function's comment names its inbox, so they are found even if the
-- table and inboxd's record of it are gone.
--
--   set inboxd."table" = 'public.inbox';
with former as materialized (
  select min(oid) as oid, pronamespace as our_schema, proowner as our_role, prefix,
    bool_or(proname = prefix || '_guard') as has_guard
  from pg_proc
  cross join substring(proname from '^(.+)_(?:guard|check_ctid)$') as prefix
  cross join current_setting('inboxd.table', true) as inbox
  where prefix is not null and not exists (select from pg_trigger where tgfoid = pg_proc.oid)
    and starts_with(obj_description(oid, 'pg_proc'), 'Managed by inboxd') and (
      -- A guard's signature is a JSON string that begins with the table's name and its key columns.
      strpos(obj_description(oid, 'pg_proc'),
        '"signature":' || left(to_json(inbox || ' (')::text, -1)) > 0
      or strpos(obj_description(oid, 'pg_proc'), '"table":' || to_json(inbox)::text) > 0
    )
  group by 2, 3, 4
),
-- A UUIDv7 inbox, which has no inbox_day, can take over the names that are not the guard's.
abandoned as materialized (
  select * from former where not exists (
    select from pg_trigger join pg_proc as used on used.oid = tgfoid
    where used.pronamespace = our_schema and used.proname = prefix || '_check_ctid'
      and not exists (select from pg_attribute where attrelid = tgrelid and attname = 'inbox_day')
  )
),
candidate as (
  select former.oid as former, our_role, 'pg_class' as catalog, pg_class.oid,
    case when relispartition then 1 else 2 end as position
  from former join pg_class on relnamespace = our_schema and relowner = our_role
  where has_guard and starts_with(relname, prefix) and case relkind
    when 'S' then relname = prefix || '_latest'
    -- A partition with messages has the marker too, so the columns must be ours.
    else substr(relname, length(prefix) + 1) ~ '^_filter(_[0-9]+)?$'
      and pg_class.oid in (select attrelid from pg_attribute where attname = 'fingerprints')
  end
  union all
  select former.oid, our_role, 'pg_proc', pg_proc.oid, 3
  from former join pg_proc on pronamespace = our_schema and proowner = our_role
  cross join substr(proname, length(prefix) + 1) as suffix
  where pronargs = 0 and starts_with(proname, prefix) and (
    has_guard and suffix in ('_guard', '_day', '_keep_key')
    or suffix in ('_note_change', '_check_ctid', '_save_row')
      and former.oid in (select oid from abandoned)
  )
),
ours as materialized (
  select * from candidate where starts_with(obj_description(oid, catalog), 'Managed by inboxd')
),
leftover as (
  table ours
  union all
  -- Saved rows that somebody has renamed still have our trigger.
  select abandoned.oid, our_role, 'pg_class', pg_class.oid, 0
  from abandoned join pg_class on relowner = our_role
  where pg_class.oid in (select attrelid from pg_attribute where attname = 'saved_row') and (
    relnamespace = our_schema and substring(relname from '^(.+)_held_[0-9]{8}$') = prefix
    or pg_class.oid in (
      select tgrelid from pg_trigger join pg_proc on pg_proc.oid = tgfoid
      where pronamespace = our_schema and proname = prefix || '_note_change' and tgqual is not null
    )
  )
  union all
  select former.oid, our_role, 'pg_namespace', our_schema, 4
  from former join pg_namespace on pg_namespace.oid = our_schema and nspowner = our_role
  -- A role that cannot create the schema again would need it for the next inbox.
  where starts_with(nspname, 'inboxd_partitions_')
    and has_database_privilege(current_database(), 'create')
    and not exists (
      select from pg_depend
      where refclassid = 'pg_namespace'::regclass and refobjid = our_schema
        and (classid, objid) not in (select catalog::regclass, oid from ours)
    )
)
select leftover.oid::bigint, pg_get_userbyid(our_role) as owner, object.type as kind,
  object.identity as name, case position when 0 then object.identity end as saved_rows
from leftover, pg_identify_object(catalog::regclass, leftover.oid, 0) as object
-- Any role can imitate our functions, so those that this role may drop come first.
order by not pg_has_role(our_role, 'member'), former, position, object.identity
