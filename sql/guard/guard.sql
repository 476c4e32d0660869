-- guard: makes a plain insert exact across days. docs/how-it-works.md has the proof. A run replaces
-- both functions when a constant changes, which blocks nobody.

-- The default of inbox_day. The planner inlines it.
create or replace function {day_function}() returns date
language sql stable parallel safe
return least(greatest((statement_timestamp() at time zone 'UTC')::date, {first_open}), {last_day});

-- The trigger's function runs with its owner's rights. The fast path names the schema of
-- everything, because `set search_path` would take a tenth of an insert's time.
create or replace function {guard}() returns trigger
language plpgsql security definer as $body$
#variable_conflict use_variable
declare
  hash  bigint;
  known pg_catalog.bytea;  -- null without a filter that the snapshot sees, or for a full bucket
begin
  -- The move and the trial inserts below fire the guard again, with another search_path. This check
  -- comes first, because each expression that runs with both paths is planned again every time.
  if pg_catalog.pg_trigger_depth() operator(pg_catalog.>) 1 then
    if pg_catalog.current_setting('inboxd.guarded', true)
       operator(pg_catalog.=) ({hash})::pg_catalog.text
    then
      -- Duplicates are counted as the filter's scans minus the inserted rows, such as this one.
      perform from {filter} as filter where bucket operator(pg_catalog.=) 0;
      return new;
    end if;
  end if;

  -- Logical replication and the restore of a dump load whole days, also closed ones. A lock for
  -- each row would fill the lock table. So their rows pass, and the filter is no longer trusted.
  if pg_catalog.current_setting('session_replication_role') operator(pg_catalog.=) 'replica'
     or pg_catalog.current_setting('check_function_bodies') operator(pg_catalog.=) 'off'
       and pg_catalog.current_setting('search_path') operator(pg_catalog.=) ''
       and pg_catalog.pg_has_role(session_user, current_user, 'member')
  then
    -- A subscriber may be read-only for everything but replication, which must not stop.
    if not coalesce(pg_catalog.pg_sequence_last_value({latest}) operator(pg_catalog.=) {bypassed},
         false)
       and pg_catalog.current_setting('transaction_read_only') operator(pg_catalog.=) 'off'
    then
      {report_bypass};
    end if;
    return new;
  end if;

  -- 1. One transaction at a time for each key. A key with a null has no hash, and is always new.
  hash := {hash};
  if pg_catalog.pg_advisory_xact_lock({lock}) is null then
    return new;
  end if;

  -- 2. The fast path. The filter knows the closed days, the partition's own key knows today, and
  --    no transaction has inserted into a later day.
  select fingerprints into known from {filter} as filter
  where bucket operator(pg_catalog.=)
    (hash operator(pg_catalog.>>) 32 operator(pg_catalog.&) {last_bucket});
  if position(substring(pg_catalog.int8send(hash) from 5) in known) operator(pg_catalog.=) 0
     and new.inbox_day operator(pg_catalog.=) {fast_day}
     and pg_catalog.pg_sequence_last_value({latest}) operator(pg_catalog.=) {fast_day_number}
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
      pg_catalog.set_config('enable_seqscan', 'off', true),  -- plans are made while days are empty
      pg_catalog.set_config('inboxd.guarded', hash::pg_catalog.text, true)
    ];
    may_be_closed boolean;
    is_moved      boolean := false;
    latest_day    pg_catalog.date;
    day           pg_catalog.date;
    leaf          pg_catalog.oid;
    address       pg_catalog.tid;
    trial         pg_catalog.text;
    violated      pg_catalog.text;
  begin
    if new.inbox_day not between {closed_before} and {last_known_day} then
      raise 'inbox_day is %, and that day is not open', new.inbox_day
        using errcode = 'IX002', hint = 'Leave inbox_day out of the statement.';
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
    -- After rows have bypassed the guard, the sequence has a value that is beyond all days.
    latest_day := date 'epoch' + least(pg_sequence_last_value({latest}), {bypassed})::integer;
    if known is null or latest_day = date 'epoch' + {bypassed} then
      known := null;
      latest_day := 'infinity';
    end if;
    may_be_closed := coalesce(position(substring(int8send(hash) from 5) in known) > 0, true);

    -- 4. A duplicate's row moves to the new row's day, where the insert conflicts with it. The
    --    constant bounds keep a new message from locking the closed days. An adopted table may
    --    have a key twice, so only the latest row moves.
    for attempt in 1 .. 10 loop
      if latest_day = {filter_until} then
        -- The usual case of the query below. With a constant day, PostgreSQL keeps its plan.
        select stored.inbox_day, stored.tableoid, stored.ctid into day, leaf, address
        from {inbox} as stored
        where {same_key} and stored.inbox_day = {filter_until};
      else
        select stored.inbox_day, stored.tableoid, stored.ctid into day, leaf, address
        from {inbox} as stored
        where {same_key} and stored.inbox_day between {filter_until} and latest_day
        order by stored.inbox_day = new.inbox_day desc, stored.inbox_day desc limit 1;
      end if;

      if day is null and may_be_closed then
        -- Most duplicates are yesterday's.
        update {inbox} as stored set inbox_day = new.inbox_day
        where {same_key} and stored.inbox_day = {yesterday};
        is_moved := found;
        exit when is_moved;

        select stored.inbox_day, stored.tableoid, stored.ctid into day, leaf, address
        from {inbox} as stored
        where {same_key} and stored.inbox_day < {filter_until}
        order by stored.inbox_day desc limit 1;
      end if;
      exit when day is null or day = new.inbox_day;

      update {inbox} as stored set inbox_day = new.inbox_day
      where {same_key} and stored.inbox_day = day
        and (not {has_keyless_day} or stored.tableoid = leaf and stored.ctid = address);
      is_moved := found;
      exit when is_moved;
      -- Another transaction has changed or deleted the row meanwhile.
      if attempt = 10 then
        raise serialization_failure using message = 'the row of a duplicate could not be moved';
      end if;
    end loop;

    -- 5. An older snapshot may not see the row, or see it in a day that it has left. So insert it
    --    into each other day and undo that. PostgreSQL raises 40001 if an invisible row is there.
    if not is_moved
       and current_setting('transaction_isolation') in ('repeatable read', 'serializable')
    then
      -- An adopted table with partitions has no key to try. Its rows are older than the inbox.
      if known is null and not exists (select from pg_class where oid = {name}::regclass) then
        raise serialization_failure using message = 'the snapshot is older than the inbox';
      end if;
      -- A rewrite, as by `alter table`, hides all rows of a day from older snapshots, but not from
      -- the filter. Such a snapshot has the day's old file in pg_class.
      if day is null and may_be_closed then
        if exists (
          select from pg_partition_tree({name}::regclass) join pg_class on oid = relid
          where relfilenode <> pg_relation_filenode(oid)
        ) then
          raise serialization_failure using message = 'the inbox was rewritten after the snapshot';
        end if;
      end if;
      foreach day in array array[{days}]::date[] loop
        continue when day = new.inbox_day or day > latest_day
          or day < {filter_until} and known is not null;
        -- Columns may come and go between two runs.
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
            -- Another unique index has answered first. Only a partition takes a conflict target.
            select stored.tableoid into strict leaf from {inbox} as stored
            where stored.inbox_day = day limit 1;
            execute 'insert into ' || leaf::regclass || trial || {conflict_target} || ' do nothing'
              using new, day;
          end if;
          raise sqlstate 'IX000';
        exception
          -- These come after the check of the key.
          when sqlstate 'IX000' or unique_violation or foreign_key_violation then
          -- Without a constraint, this means that the day is not attached.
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
