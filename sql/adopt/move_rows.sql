-- move_rows: moves some rows of one day to the pinned day, for an undo. It takes the guard's lock
-- on each key, and skips the rows that a consumer is using, so that it never waits for one.
with batch as materialized (
  select array(
    select ctid from only {leaf} as stored
    where ctid > {after}::tid and ctid < {before}::tid
      and pg_try_advisory_xact_lock({lock}) is not false  -- a key with a null has no lock
    limit {limit}
    for update skip locked
  ) as addresses
  from set_config('inboxd.guarded', 'undo', true) as guard_setting,
    -- Consumers wait for these keys until the commit, so nothing may delay it.
    set_config('lock_timeout', '20ms', true) as lock_setting,
    set_config('synchronous_commit', 'off', true) as commit_setting
),
moved as (
  update {inbox} as stored set inbox_day = {day}
  where {within} and stored.tableoid = {leaf_name}::regclass
    and stored.ctid = any ((table batch)::tid[])
  returning 1
)
select json_build_object(
  'moved', (select count(*) from moved),
  'last', (select addresses[{limit}] from batch)
)
