-- Changes to the inbox itself.

-- guard only
alter table inbox disable trigger inboxd_guard

-- guard only
alter table inbox enable replica trigger inboxd_guard

-- guard only
drop trigger inboxd_guard on inbox; drop trigger inboxd_key on inbox

-- guard only
alter table inbox disable trigger all; alter trigger inboxd_guard on inbox rename to mine

-- guard only
create or replace trigger inboxd_guard before insert on inbox
for each row when (false) execute function inbox_guard()

-- guard only
create or replace trigger inboxd_guard before insert on inbox for each row execute function pass()

-- guard only
alter table inbox disable trigger inboxd_guard;
with gone as (delete from inbox where inbox_day = '2027-03-03' returning *)
insert into inbox select message_id, topic, processed_at, '2027-03-02' from gone;
alter table inbox enable trigger inboxd_guard

-- guard only
alter table inbox alter inbox_day drop default

-- guard only
alter table inbox alter inbox_day set default '2027-03-01'

-- guard only
alter table inbox rename inbox_day to day

-- guard only
alter table inbox owner to other; revoke all on inbox from other

alter table inbox enable row level security, force row level security
-- undo: alter table inbox no force row level security, disable row level security

create trigger mine before insert on inbox for each row execute function swallow()
-- undo: drop trigger mine on inbox

-- guard only
create trigger mine before update on inbox for each row execute function swallow()
-- undo: drop trigger mine on inbox

-- guard only: on a UUIDv7 inbox, this is a limit of the test insert. See docs/health.md.
create constraint trigger mine after insert on inbox initially deferred
for each row execute function refuse()
-- undo: drop trigger mine on inbox

create trigger theirs after insert on inbox execute function refuse()
-- undo: drop trigger theirs on inbox

create function note() returns trigger
language plpgsql as 'begin insert into public.dropped default values; return null; end';
create trigger theirs after insert on inbox execute function note()
-- undo: drop trigger theirs on inbox

create rule mine as on insert to inbox do instead nothing
-- undo: drop rule mine on inbox

-- guard only
create unique index mine on inbox (topic, inbox_day)
where right(message_id::text, 2) in ('1f', '65')
-- undo: drop index mine

-- guard only
alter table inbox add constraint mine unique (message_id, inbox_day) deferrable
-- undo: alter table inbox drop constraint mine

alter table inbox add constraint mine check (topic <> 'test') not valid
-- undo: alter table inbox drop constraint mine

truncate inbox
