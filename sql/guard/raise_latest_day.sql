-- raise_latest_day: records rows of later days that came past the guard, as with an attached table.
-- It sets the sequence as step 3 of the guard does.
do $body$
declare
  known constant date := greatest(
    date 'epoch' + least(coalesce(pg_sequence_last_value({latest}), 0), 1e6)::integer,
    {closed_before}
  );
  later constant date := (
    select max(stored.inbox_day) from (select inbox_day from {inbox}) as stored
    where stored.inbox_day >= known + 1  -- `> known` would read that day too
  );
begin
  if later is not null then
    perform pg_advisory_xact_lock({sequence_locks}, {latest}::regclass::oid::integer);
    perform setval({latest}, greatest(pg_sequence_last_value({latest}), later - date 'epoch'));
  end if;
end
$body$
