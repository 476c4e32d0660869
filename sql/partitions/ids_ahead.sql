-- ids_ahead: finds out whether one of a sequence's next values is stored already, and returns no
-- row if not. A sequence that has not been called since its start or restart needs `first_value`.
-- It reads the sequence after it has taken its snapshot, so no row that it sees has got its id from
-- a later call.
set local lock_timeout = {lock_timeout};
with sequence as materialized (
  select seqincrement as step,
    coalesce(pg_sequence_last_value(seqrelid)::numeric + seqincrement, {first_value}) as near,
    greatest(seqmin, -{largest_id}::numeric) as lowest, least(seqmax, {largest_id}) as highest
  from pg_sequence
  where seqrelid = {sequence} and has_sequence_privilege(seqrelid, 'select, usage')
    -- A short cycle is meant to repeat its values.
    and (not seqcycle or seqmax::numeric - seqmin > 1e9)
),
ahead as materialized (
  select step, near, halfway,
    near + sign(step)::int * least(abs(step::numeric) * ({values} - 1), abs(halfway - near)) as far
  from sequence,
    -- No id beyond this value counts, so that the remedy leaves the sequence half of its values.
    div(near + case when step > 0 then highest else lowest end, 2) as halfway
  where near between lowest and highest
)
select json_build_object(
  'name', {sequence}::oid::regclass,
  'column', {column_name},
  'is_identity', {is_identity},
  'step', step,
  'remainder', mod(near, step),
  'bound', case
    when step > 0 and (select max({column}) from {table}) > halfway then halfway
    when step < 0 and (select min({column}) from {table}) < halfway then halfway
  end
)
from ahead
where (
  -- `order by` keeps the planner from reading a table in the hope of an early match.
  select true from {table} as stored
  where stored.{column} between (select least(near, far)::bigint from ahead)
      and (select greatest(near, far)::bigint from ahead)
    and mod(stored.{column} - ahead.near, ahead.step) = 0
  order by stored.{column} limit 1
)
