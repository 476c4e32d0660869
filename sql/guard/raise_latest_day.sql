-- raise_latest_day: raises the guard's sequence to the latest day that has rows, as step 3 of
-- guard.sql does. This covers rows that bypassed the guard, as in a table attached by hand.
do $body$
declare
  known constant date := greatest(
    date 'epoch' + least(coalesce(pg_sequence_last_value({latest}), 0), 1e6)::integer,
    {closed_before}
  );
  later constant date := (
    select max(stored.inbox_day) from (select inbox_day from {inbox}) as stored
    where stored.inbox_day >= known + 1  -- `> known` would also scan the partition of `known`
  );
begin
  if later is not null then
    perform pg_advisory_xact_lock({sequence_locks}, {latest}::regclass::oid::integer);
    perform setval({latest}, greatest(pg_sequence_last_value({latest}), later - date 'epoch'));
  end if;
end
$body$
