-- move_rows: moves some rows of one partition to the pinned partition, for an undo. It takes the
-- guard's lock on each key, and skips the rows that a consumer is using, so that it never waits for
-- one. It fails unless each row that it has locked for moving has arrived.
with locked as materialized (
  select locked.*
  from set_config('inboxd.guarded', 'undo', true) as guard_setting,
    -- Consumers wait for these keys until the commit, so nothing may delay it.
    set_config('lock_timeout', '20ms', true) as lock_setting,
    set_config('synchronous_commit', 'off', true) as commit_setting,
    lateral (
      select ctid as address, clock_timestamp() as locked_at, {size} as bytes, {lock} as key_lock
      from only {leaf} as stored
      where ctid > {after}::tid and ctid < {before}::tid
        and concat(guard_setting, lock_setting, commit_setting) is not null  -- they come first
      limit {limit}
      for update skip locked
    ) as locked
),
-- Large values are copied with their row, so a batch also ends after about 500 kB.
batch as materialized (
  select address, key_lock
  from (select *, sum(bytes) over (order by address) - bytes as earlier from locked) as sums
  where earlier < 500000
),
-- The keys are locked last, because each takes a place in the server's lock table. A search that
-- locked them first would keep one for every row that it skips.
movable (addresses) as materialized (
  select array_agg(address order by address) from batch
  where pg_try_advisory_xact_lock(key_lock) is not false  -- a key with a null has no lock
),
moved as (
  update {inbox} as stored set inbox_day = {day}
  where {within} and stored.tableoid = {leaf_name}::regclass
    and stored.ctid = any ((table movable)::tid[])
  returning 1
)
select set_config('inboxd.batch', json_build_object(
  'moved', (select count(*) from moved),
  -- The lock may have found a newer version of a row, which this statement cannot see or move.
  'expected', (select count(*) from only {leaf} where ctid = any ((table movable)::tid[])),
  'seconds', (select extract(epoch from clock_timestamp() - min(locked_at)) from locked),
  'last', (
    select json_build_object('page', last[0]::bigint, 'item', last[1]::int)
    from (select max(address)::text::point as last, count(*) as rows from batch) as whole
    where rows = {limit} or rows < (select count(*) from locked)
  )
)::text, true);

do $body$
declare
  batch constant json := current_setting('inboxd.batch');
begin
  if batch ->> 'moved' <> batch ->> 'expected' then
    raise 'a trigger has discarded a row of % that was being moved', {leaf_name}::regclass
      using detail = 'The move was rolled back, so no row is lost.',
        hint = 'Run `inboxd status` to see which trigger this is.';
  end if;
end
$body$;

select current_setting('inboxd.batch')::json
