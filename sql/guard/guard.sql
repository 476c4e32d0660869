-- guard: the trigger that makes a plain insert conflict with a duplicate in any other partition.
-- docs/how-it-works.md has the proof. Days are written into both functions as constants. A
-- maintenance run replaces the functions when those change, which blocks nobody.

-- The default of inbox_day: today in UTC, limited to the days that are open for inserts.
create or replace function {day_function}() returns date
language sql stable parallel safe
return least(greatest((statement_timestamp() at time zone 'UTC')::date, {first_open}), {last_day});

-- The trigger function runs with its owner's rights, so its fast path schema-qualifies every name.
-- A `set search_path` clause would be simpler, but would cost a tenth of an insert's time.
create or replace function {guard}() returns trigger
language plpgsql security definer as $body$
#variable_conflict use_variable
declare
  hash  bigint;
  known pg_catalog.bytea;  -- the bucket's hashes; null if no filter is visible or it overflowed
begin
  -- Return early if the guard's own update or trial insert (steps 4 and 5) has fired it again.
  -- Those use another search_path, and PostgreSQL replans an expression whenever the path changes.
  -- So this check comes first.
  if pg_catalog.pg_trigger_depth() operator(pg_catalog.>) 1 then
    if pg_catalog.current_setting('inboxd.guarded', true)
       operator(pg_catalog.=) ({hash})::pg_catalog.text
    then
      -- inboxd counts duplicates as scans of the filter minus inserted rows. This row counts as
      -- inserted, so scan the filter once to keep the difference right.
      perform from {filter} as filter where bucket operator(pg_catalog.=) 0;
      return new;
    end if;
  end if;

  -- Logical replication and restores load whole partitions, even closed ones. An advisory lock per
  -- row would overflow the lock table. So let their rows pass unchecked, and stop trusting the
  -- filter. This test of the session is cheap, and false for nearly every consumer.
  if pg_catalog.current_setting('session_replication_role') operator(pg_catalog.=) 'replica'
     or pg_catalog.current_setting('check_function_bodies') operator(pg_catalog.=) 'off'
       and pg_catalog.current_setting('search_path') operator(pg_catalog.=) ''
       and pg_catalog.pg_has_role(session_user, current_user, 'member')
  then
    -- A consumer can have these settings too. So pass only a row that brings its own day, or that
    -- comes straight from a replication worker, which has no query, or from `copy`. The pattern
    -- matches a query in which no other statement can insert a row.
    if new.inbox_day operator(pg_catalog.<>) {day_function}()
       or pg_catalog.pg_trigger_depth() operator(pg_catalog.=) 1 and coalesce(
         pg_catalog.left(pg_catalog.current_query(), 4000) operator(pg_catalog.~*)
           '^([[:space:]]*(begin|commit|set|reset|copy[[:space:]]+[[:alpha:]_"])[^;]*(;|$))+'
           '[[:space:]]*$',
         true)
    then
      -- A subscriber may be read-only by default. A write would then fail and stop replication.
      if not coalesce(pg_catalog.pg_sequence_last_value({latest}) operator(pg_catalog.=) {bypassed},
           false)
         and pg_catalog.current_setting('transaction_read_only') operator(pg_catalog.=) 'off'
      then
        {report_bypass};
      end if;
      return new;
    end if;
  end if;

  -- 1. Lock the key, so that a second delivery of the message waits for the first. A key that
  --    contains a null has no hash, and always counts as new.
  hash := {hash};
  if pg_catalog.pg_advisory_xact_lock({lock}) is null then
    return new;
  end if;

  -- 2. The fast path: accept the row if its hash is not in the filter of past days, and no
  --    transaction has inserted into a later day. The partition's unique index checks today.
  select fingerprints into known from {filter} as filter
  where bucket operator(pg_catalog.=) (hash operator(pg_catalog.&) {last_bucket});
  if position(substring(pg_catalog.int8send(hash) for 4) in known) operator(pg_catalog.=) 0
     and new.inbox_day operator(pg_catalog.=) {fast_day}
     and pg_catalog.pg_sequence_last_value({latest}) operator(pg_catalog.=) {fast_day_number}
  then
    return new;
  end if;

  -- `inboxd adopt --undo` is moving this stored row to the pinned day, so it needs no search.
  if {is_pinned} and pg_catalog.current_setting('inboxd.guarded', true)
     operator(pg_catalog.=) 'undo'
  then
    return new;
  end if;

  declare
    -- The caller's settings are restored at the end, or by the rollback after an error.
    settings pg_catalog.text[] := array[
      pg_catalog.current_setting('search_path'),
      pg_catalog.current_setting('row_security'),
      pg_catalog.current_setting('enable_seqscan'),
      pg_catalog.current_setting('inboxd.guarded', true),
      pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true),
      pg_catalog.set_config('row_security', 'off', true),
      pg_catalog.set_config('enable_seqscan', 'off', true),  -- new partitions look empty at first
      pg_catalog.set_config('inboxd.guarded', hash::pg_catalog.text, true)
    ];
    may_be_closed boolean;
    may_read      boolean;
    is_moved      boolean := false;
    latest_day    pg_catalog.date;
    day           pg_catalog.date;
    leaf          pg_catalog.oid;
    address       pg_catalog.tid;
    trial         pg_catalog.text;
    violated      pg_catalog.text;
  begin
    if new.inbox_day not between {closed_before} and {last_accepted_day} then
      raise 'inbox_day is %, but the inbox accepts no new rows for that date', new.inbox_day
        using errcode = 'IX002', hint = 'Leave inbox_day out of the statement.';
    end if;
    -- After a rename, the name that the searches below use may belong to another table.
    if pg_partition_root(tg_relid) is distinct from to_regclass({name}) then
      -- The inbox may itself be a partition.
      perform from pg_partition_ancestors(tg_relid) where relid = to_regclass({name});
      if not found then
        raise undefined_table using
          message = format('the inbox %s was renamed, so duplicates cannot be detected', {name}),
          hint = 'Run `inboxd run` to repair the guard trigger.';
      end if;
    end if;

    -- 3. Record the latest day that any transaction has inserted into.
    if coalesce(pg_sequence_last_value({latest}) < new.inbox_day - date 'epoch', true) then
      -- Undoing this block releases the lock before the commit. The sequence keeps its value.
      begin
        perform pg_advisory_xact_lock({sequence_locks}, {latest}::regclass::oid::integer);
        perform setval({latest},
          greatest(pg_sequence_last_value({latest}), new.inbox_day - date 'epoch'));
        raise sqlstate 'IX000';
      exception when sqlstate 'IX000' then
      end;
    end if;
    -- If rows have bypassed the guard, the sequence holds a special value beyond all days. Then, or
    -- without a filter, search every partition.
    latest_day := date 'epoch' + least(pg_sequence_last_value({latest}), {bypassed})::integer;
    if known is null or latest_day = date 'epoch' + {bypassed} then
      known := null;
      latest_day := 'infinity';
    end if;
    may_be_closed := coalesce(position(substring(int8send(hash) for 4) in known) > 0, true);

    -- 4. If the key is stored in another day, move that row to the new row's day, so that the
    --    insert conflicts with it. Constant bounds keep a new message from locking past partitions.
    --    An adopted table may have a key twice, so only the latest row moves.
    for attempt in 1 .. 10 loop
      if latest_day = {filter_until} then
        -- The usual case: only one day needs a search. A constant day lets PostgreSQL cache the
        -- plan.
        select stored.inbox_day, stored.tableoid, stored.ctid into day, leaf, address
        from {inbox} as stored
        where {same_key} and stored.inbox_day = {filter_until};
      else
        select stored.inbox_day, stored.tableoid, stored.ctid into day, leaf, address
        from {inbox} as stored
        where {same_key} and stored.inbox_day between {filter_until} and latest_day
        order by stored.inbox_day = new.inbox_day desc, stored.inbox_day desc limit 1;
      end if;

      exit when day = new.inbox_day or day is null and not may_be_closed;

      -- A move fails if the stored row breaks a constraint, such as one that is `not valid`.
      -- PostgreSQL then quotes that row, because the guard's owner may read it.
      select not relrowsecurity and has_table_privilege(
        coalesce(nullif(current_setting('role'), 'none'), session_user), oid, 'select'
      ) into may_read
      from pg_class where oid = {name}::regclass;

      if day is null then
        -- Try yesterday's partition first, because most duplicates are found there.
        if may_read then
          update {inbox} as stored set inbox_day = new.inbox_day
          where {same_key} and stored.inbox_day = {yesterday};
          is_moved := found;
          exit when is_moved;
        end if;

        select stored.inbox_day, stored.tableoid, stored.ctid into day, leaf, address
        from {inbox} as stored
        where {same_key} and stored.inbox_day < {filter_until}
        order by stored.inbox_day desc limit 1;
      end if;
      exit when day is null or day = new.inbox_day;

      if may_read then
        update {inbox} as stored set inbox_day = new.inbox_day
        where {same_key} and stored.inbox_day = day
          and (not {has_keyless_partition} or stored.tableoid = leaf and stored.ctid = address);
      else
        -- Only these callers pay for a subtransaction. More than 64 in one transaction, as in a
        -- batch of duplicates, slow down the snapshots of the whole server.
        begin
          update {inbox} as stored set inbox_day = new.inbox_day
          where {same_key} and stored.inbox_day = day
            and (not {has_keyless_partition} or stored.tableoid = leaf and stored.ctid = address);
        exception when integrity_constraint_violation or data_exception or raise_exception then
          get stacked diagnostics violated = constraint_name;
          raise using errcode = sqlstate, constraint = violated,
            -- The message of a violated constraint has only names. Others can quote a value.
            message = case when sqlstate like '23%' then sqlerrm
              else 'the stored row of a duplicate message cannot be moved' end,
            detail = 'The message is a duplicate, so its stored row must move to the partition '
              'that receives new rows.',
            hint = 'Correct the stored row. The full error is shown only to a role that may read '
              'the whole inbox.';
        end;
      end if;
      is_moved := found;
      exit when is_moved;
      -- Another transaction has changed or deleted the row meanwhile.
      if attempt = 10 then
        raise serialization_failure using hint = 'Retry the transaction.',
          message = 'other transactions keep changing the stored row of this duplicate message';
      end if;
    end loop;

    -- 5. Under REPEATABLE READ or SERIALIZABLE, the search can miss a row that was committed or
    --    moved after the snapshot. So make a trial insert into each other day, and roll it back.
    --    PostgreSQL raises 40001 if the key is there in a row that the snapshot cannot see.
    if not is_moved
       and current_setting('transaction_isolation') in ('repeatable read', 'serializable')
    then
      -- Refuse a snapshot from before the adoption. It can miss rows of the adopted table, and a
      -- trial insert cannot find them if that table was partitioned and so has no unique key.
      if known is null and not exists (select from pg_class where oid = {name}::regclass) then
        raise serialization_failure using hint = 'Retry the transaction.',
          message = 'the table was converted into an inbox after this transaction began';
      end if;
      -- A table rewrite, as by `alter table`, hides a partition's rows from older snapshots, so a
      -- duplicate would look new. Such a snapshot still sees the old relfilenode in pg_class.
      if day is null and may_be_closed then
        if exists (
          select from pg_partition_tree({name}::regclass) join pg_class on oid = relid
          where relfilenode <> pg_relation_filenode(oid)
        ) then
          raise serialization_failure using hint = 'Retry the transaction.',
            message = 'a partition of the inbox was rewritten after this transaction began';
        end if;
      end if;
      foreach day in array array[{days}]::date[] loop
        continue when day = new.inbox_day or day > latest_day
          or day < {filter_until} and known is not null;
        -- Look up the columns now, because they may have changed since the guard was installed.
        select format(' (inbox_day, %s) overriding system value values ($2, %s) on conflict ',
          string_agg(quote_ident(attname), ', '), string_agg(format('($1).%I', attname), ', '))
        into trial
        from pg_attribute
        where attrelid = {name}::regclass and attnum > 0 and not attisdropped and attgenerated = ''
          and attname <> 'inbox_day';
        begin
          execute 'insert into ' || {name} || trial || 'do nothing returning tableoid'
            into leaf using new, day;
          if leaf is null then
            -- The conflict may have been on another unique index. Repeat the trial with the key as
            -- the conflict target, which works only on the partition itself.
            select stored.tableoid into strict leaf from {inbox} as stored
            where stored.inbox_day = day limit 1;
            execute 'insert into ' || leaf::regclass || trial || {conflict_target} || ' do nothing'
              using new, day;
          end if;
          raise sqlstate 'IX000';
        exception
          -- These errors arise only after the key was checked, so the trial has done its job.
          when sqlstate 'IX000' or unique_violation or foreign_key_violation then
          -- A check violation without a constraint name only means that the day has no partition.
          when check_violation then
            get stacked diagnostics violated = constraint_name;
            if violated <> '' then
              raise;
            end if;
        end;
      end loop;
    end if;

    settings := array[
      set_config('search_path', settings[1], true),
      set_config('row_security', settings[2], true),
      set_config('enable_seqscan', settings[3], true),
      set_config('inboxd.guarded', settings[4], true)
    ];
    return new;
  end;
end
$body$
