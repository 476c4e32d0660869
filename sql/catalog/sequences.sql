-- sequences: those that fill the columns of `parent`. Consumers need no privilege for an identity.
select
  seqrelid as oid,
  is_identity,
  case when has_sequence_privilege(seqrelid, 'select') and seqrelid not in (table locked)
    then pg_sequence_last_value(seqrelid) = seqmax and seqincrement > 0 and not seqcycle
  end as is_exhausted
from (
  select refobjid, false from pg_attrdef
  join pg_depend on classid = 'pg_attrdef'::regclass and objid = pg_attrdef.oid
  where adrelid = parent.oid and refclassid = 'pg_class'::regclass
  union
  select objid, true from pg_depend
  where refclassid = 'pg_class'::regclass and refobjid = parent.oid
    and classid = refclassid and deptype = 'i' and refobjsubid > 0
) as used (oid, is_identity)
-- The offset keeps the planner from reading all other sequences.
cross join lateral (select * from pg_sequence where seqrelid = used.oid offset 0) as sequence
