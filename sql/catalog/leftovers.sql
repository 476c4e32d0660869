-- leftovers: the filters, saved rows, sequence and functions of a guard that no trigger uses any
-- more, in the order in which they can be dropped. The guard's comment names its inbox, so they are
-- found even if the table and inboxd's record of it are gone.
--
--   set inboxd."table" = 'public.inbox';
with guard as materialized (
  select oid as guard, pronamespace as our_schema, proowner as our_role,
    left(proname, -length('_guard')) as prefix
  from pg_proc
  where proname ~ '_guard$' and not exists (select from pg_trigger where tgfoid = pg_proc.oid)
    and starts_with(obj_description(oid, 'pg_proc'), 'Managed by inboxd')
    -- The signature is a JSON string that begins with the table's name and its key columns.
    and strpos(obj_description(oid, 'pg_proc'),
      '"signature":' || left(to_json(current_setting('inboxd.table', true) || ' (')::text, -1)) > 0
),
candidate as (
  select guard, our_role, 'pg_class' as catalog, oid, case when relispartition then 1 else 2 end
    as position
  from guard join pg_class on relnamespace = our_schema and relowner = our_role
  where starts_with(relname, prefix) and case relkind
    when 'S' then relname = prefix || '_latest'
    -- A partition with messages has the marker too, so the columns must be ours.
    else substr(relname, length(prefix) + 1) ~ '^_(filter(_[0-9]+)?|held_[0-9]+)$'
      and oid in (select attrelid from pg_attribute where attname in ('fingerprints', 'saved_row'))
  end
  union all
  select guard, our_role, 'pg_proc', oid, 3
  from guard join pg_proc on pronamespace = our_schema and proowner = our_role
  cross join substr(proname, length(prefix) + 1) as suffix
  where pronargs = 0 and starts_with(proname, prefix) and (
    suffix in ('_guard', '_day', '_keep_key', '_save_row')
    -- Spare these two if a UUIDv7 inbox, which has no inbox_day, has taken them over.
    or suffix in ('_note_change', '_check_ctid') and not exists (
      select from pg_trigger join pg_proc as used on used.oid = tgfoid
      where used.pronamespace = our_schema and used.proname = prefix || '_check_ctid'
        and not exists (select from pg_attribute where attrelid = tgrelid and attname = 'inbox_day')
    )
  )
)
select candidate.oid::bigint, pg_get_userbyid(our_role) as owner, object.type as kind,
  object.identity as name
from candidate, pg_identify_object(catalog::regclass, candidate.oid, 0) as object
where starts_with(obj_description(candidate.oid, catalog), 'Managed by inboxd')
  -- Only a release lets the saved rows of a hold go.
  and obj_description(candidate.oid, catalog) !~ '"is_released":false'
-- Any role can imitate a guard, so those that this role may drop come first.
order by not pg_has_role(our_role, 'member'), guard, position, object.identity
