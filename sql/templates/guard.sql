-- guard: makes a plain insert exact across days. A run replaces the function when a constant
-- changes, which blocks nobody.
--
-- It runs with its owner's rights, so it calls no function outside pg_catalog: any role that may
-- create objects in the inbox's schema could add an overload. The fast path names the schema of
-- everything, because `set search_path` would take a tenth of an insert's time.
create or replace function {guard}() returns trigger
language plpgsql security definer as $body$
#variable_conflict use_variable
declare
  hash      bigint := pg_catalog.uuid_hash_extended(new.message_id, {seed});
  my_bucket bigint := hash operator(pg_catalog.>>) 32 operator(pg_catalog.&) {last_bucket};
  known     pg_catalog.bytea;
begin
  -- 1. One transaction at a time for each message. The queries below see what the previous one
  --    has committed.
  if pg_catalog.current_setting('transaction_isolation') operator(pg_catalog.=) 'read committed'
     and pg_catalog.pg_advisory_xact_lock(hash) is not null  -- `perform` would take longer
  then
    -- 2. The fast path. The filter knows the closed days, and the partition's own key knows the
    --    open day. Usually no other day has messages.
    select fingerprints into known from {filter} where bucket operator(pg_catalog.=) my_bucket;
    if position(substring(pg_catalog.int8send(hash) from 5) in known) operator(pg_catalog.=) 0
       and new.processed_at operator(pg_catalog.>=) {first_open}
       and new.processed_at operator(pg_catalog.<) {fast_until}
       and pg_catalog.pg_sequence_last_value({latest}) operator(pg_catalog.=) {fast_day}
    then
      return new;
    end if;
  end if;

  if new.message_id is null then
    return new;  -- the column refuses it
  end if;

  declare
    in_every_day    constant pg_catalog.uuid := 'ffffffff-ffff-ffff-ffff-ffffffffffff';
    sequence_locks  constant integer := 7204;  -- any number that other applications do not use
    callers_path    constant pg_catalog.text := pg_catalog.current_setting('search_path');
    callers_seqscan constant pg_catalog.text := pg_catalog.current_setting('enable_seqscan');
    day             bigint;
    latest_end      timestamp with time zone;
    seen            boolean;
    locked_rows     bigint;
  begin
    -- A plan that was made while a day was empty would go on reading that day from end to end.
    perform pg_catalog.set_config('enable_seqscan', 'off', true),
            pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);

    if current_setting('transaction_isolation') <> 'read committed' then
      raise exception 'messages cannot be deduplicated in a % transaction',
        current_setting('transaction_isolation')
        using errcode = 'IX001',
          hint = 'Begin the transaction with: begin isolation level read committed';
    elsif new.processed_at < {first_open} then
      raise exception 'processed_at is %, and days before % are closed',
        new.processed_at, {first_open}
        using errcode = 'IX002', hint = 'Leave processed_at out of the insert.';
    elsif new.message_id = '00000000-0000-0000-0000-000000000000' then  -- it is in every filter
      raise exception 'the nil UUID cannot identify a message'
        using errcode = 'check_violation', constraint = 'inboxd_guard',
          hint = 'Give each message an id of its own.';
    end if;

    -- 3. Search for the message, up to the latest day that any transaction has inserted into.
    day := floor(date_part('epoch', new.processed_at) / 86400);
    if coalesce(pg_sequence_last_value({latest}) < day, true) then
      -- Undoing this block releases the lock before the commit. The sequence keeps its value.
      begin
        perform pg_advisory_xact_lock(sequence_locks, {latest}::regclass::oid::integer);
        if coalesce(pg_sequence_last_value({latest}) < day, true) then
          perform setval({latest}, day);
        end if;
        raise sqlstate 'IX000';
      exception when sqlstate 'IX000' then
      end;
    end if;
    latest_end := to_timestamp((pg_sequence_last_value({latest}) + 1) * 86400.0);
    if position(substring(int8send(hash) from 5) in known) = 0 then
      seen := exists (
        select from {inbox}
        where message_id = new.message_id
          and processed_at >= {filter_until} and processed_at < latest_end
      );
    else
      seen := exists (
        select from {inbox} where message_id = new.message_id and processed_at < latest_end
      );
    end if;

    -- 4. A duplicate takes the id of a row that every day has, and conflicts with it. The lock
    --    keeps that row from being deleted until this transaction ends.
    if seen and new.message_id <> in_every_day then
      execute format('select from %s where message_id = $1 for key share', tg_relid::regclass)
        using in_every_day;
      get diagnostics locked_rows = row_count;
      if locked_rows = 0 then
        execute format(
          'insert into %s (message_id, topic, processed_at) values ($1, $2, $3) '
          'on conflict do nothing', tg_relid::regclass
        ) using in_every_day, 'inboxd', new.processed_at;
      end if;
      new.message_id := in_every_day;
    end if;

    perform set_config('enable_seqscan', callers_seqscan, true),
            set_config('search_path', callers_path, true);
    return new;
  end;
end
$body$
