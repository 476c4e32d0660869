-- Changes to privileges, roles and settings. The consumer is `worker`, a member of `consumers`.

revoke insert on inbox from consumers

-- guard only
revoke update on inbox from app

revoke usage on schema public from public

-- guard only
revoke usage on schema inboxd_partitions from app, consumers

revoke connect on database shop from public

revoke consumers from worker

-- guard only
revoke execute on function pg_advisory_xact_lock(bigint) from public
-- undo: grant execute on function pg_advisory_xact_lock(bigint) to public

alter table inbox enable row level security

alter table inbox enable row level security;
create policy yes on inbox using (true);
create policy mine on inbox as restrictive for insert with check (false)
-- undo: drop policy mine on inbox

alter role worker nologin

alter role worker connection limit 0

alter role worker in database shop set default_transaction_read_only = on

alter database shop set default_transaction_read_only = on

alter table inbox add number bigserial

alter table inbox add number smallserial; grant usage on inbox_number_seq to consumers;
select setval('inbox_number_seq', 32767)
-- undo: alter table inbox alter number type bigint; alter sequence inbox_number_seq as bigint
