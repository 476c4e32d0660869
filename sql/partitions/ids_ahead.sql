-- ids_ahead: finds out whether one of a sequence's next values is stored already. It returns no row
-- if not, or if the sequence has never been used. It reads the sequence after it has taken its
-- snapshot, so no row that it sees has got its id from a later call.
set local lock_timeout = {lock_timeout};
with sequence as materialized (
  select seqincrement as step, pg_sequence_last_value(seqrelid)::numeric as last,
    greatest(seqmin, -{largest_id}::numeric) as lowest, least(seqmax, {largest_id}) as highest
  from pg_sequence
  where seqrelid = {sequence}::regclass and not seqcycle
    and has_sequence_privilege(seqrelid, 'select, usage')
),
ahead as materialized (
  select step, last, near, far,
    -- The remedy must leave the sequence half of its values, even if one stored id is huge.
    far + div(case when step > 0 then highest else lowest end - far, 2) as halfway
  from sequence,
    least(highest, greatest(lowest, last + step)) as near,
    least(highest, greatest(lowest, last + step::numeric * {values})) as far
  where last + step between lowest and highest
)
select json_build_object(
  'name', {sequence}::regclass,
  'column', {column_name},
  'step', step,
  'remainder', mod(last, step),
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
    and mod(stored.{column} - ahead.last, ahead.step) = 0
  order by stored.{column} limit 1
)
