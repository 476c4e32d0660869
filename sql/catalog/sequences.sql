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
    and classid = refclassid and deptype = 'i'
) as used (seqrelid, is_identity)
join pg_sequence using (seqrelid)
-- This keeps a caller's condition from reading all other sequences.
offset 0
