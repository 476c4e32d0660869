-- searching_trigger: an inbox by hand, whose trigger locks the key and searches every day.
-- Run daily.sql afterwards, and then every night.
create table inbox (
  message_id   uuid,
  topic        varchar(255) not null,
  processed_at timestamptz not null default now(),
  inbox_day    date not null default current_date,
  primary key (message_id, inbox_day)
) partition by range (inbox_day);

create function skip_duplicate() returns trigger language plpgsql as $$
begin
  -- An older snapshot would miss a first delivery that has just been committed into another day.
  if current_setting('transaction_isolation') <> 'read committed' then
    raise 'this inbox is exact only under READ COMMITTED';
  end if;

  -- A second delivery waits here until the first has ended. The search then sees its row.
  perform pg_advisory_xact_lock(uuid_hash_extended(new.message_id, 0));
  -- `order by inbox_day desc` would save a recent duplicate up to a third of its instructions. But
  -- it adds 5 % to those of a new id, and nearly all ids are new.
  perform from inbox where message_id = new.message_id limit 1;
  if found then
    return null;
  end if;
  return new;
end
$$;

create trigger skip_duplicate before insert on inbox
for each row execute function skip_duplicate();
