-- key_table: an inbox by hand, whose trigger keeps the keys in a table without partitions. It is
-- exact at every isolation level. Run daily.sql afterwards, and then every night, together with:
--   delete from inbox_keys where inbox_day < current_date - :retention;
create table inbox_keys (
  message_id uuid primary key,
  inbox_day  date not null
);

-- The days have no index, which is the cheapest form. Add one if you read or update rows by key.
create table inbox (
  message_id   uuid not null,
  topic        varchar(255) not null,
  processed_at timestamptz not null default now(),
  inbox_day    date not null default current_date
) partition by range (inbox_day);

create function skip_duplicate() returns trigger language plpgsql as $$
begin
  insert into inbox_keys values (new.message_id, new.inbox_day) on conflict do nothing;
  if found then
    return new;
  end if;
  return null;
end
$$;

create trigger skip_duplicate before insert on inbox
for each row execute function skip_duplicate();
