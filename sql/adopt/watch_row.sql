-- watch_row: before the conversion, notes the sender of an update that would break. After it, notes
-- a transaction that has inserted a row, so that `inboxd adopt` can see whether it commits.
create function {function}() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $body$
declare
  stays boolean;
  top   bigint;
begin
  -- A row trigger that returned null would skip the consumer's update, so always return `new`.
  if {is_off} then
    return new;
  end if;

  if tg_name = 'inboxd_watch_key_update' then
    perform setval({key_update}, {sender});
  elsif tg_name = 'inboxd_watch_partition_move' then
    execute format('select %s from (select ($1).*) as updated',
      pg_get_partition_constraintdef(tg_relid)) into stays using new;
    perform setval({partition_move}, {sender}) where not stays;
  elsif pg_xact_status(pg_sequence_last_value({inserter})::text::xid8) is distinct from 'committed'
  then
    -- A rollback to a savepoint aborts the row's own transaction, but not the top one. The row's
    -- transaction id has only 32 bits, and is not older than the top one.
    top := pg_current_xact_id()::text;
    perform setval({inserter}, top + ((new.xmin::text::bigint - top) & 4294967295));
  end if;
  return new;
exception when others then
  return new;  -- the watch must never make a consumer's statement fail
end
$body$
