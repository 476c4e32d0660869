-- Migrations that read all rows, and others that only change the catalog.

alter table inbox add check (topic <> '')

alter table inbox add constraint known check (topic <> '') not valid;
alter table inbox validate constraint known

alter table inbox alter processed_at set not null

create table topics as select 'test' as name; alter table topics add primary key (name);
alter table inbox add foreign key (topic) references topics

create table notes (message_id uuid references inbox (message_id))
-- refused: no unique constraint matching

alter table inbox add unique (message_id, topic)
-- refused: must include all partitioning columns

alter table inbox add exclude (message_id with =)
-- refused: on partitioned table

create index on inbox (processed_at)

create index concurrently on inbox (processed_at)
-- concurrent
-- refused: cannot create index on partitioned table

create index concurrently on {partition} (processed_at)
-- concurrent

alter table inbox add note text default 'none', drop processed_at

alter table inbox enable row level security
-- problems: row_security

create publication feed for table inbox
-- problems: publication

create function audit() returns trigger language plpgsql as 'begin return null; end';
create trigger audit after delete on inbox for each row execute function audit()
-- problems: after_trigger

create function audit() returns trigger language plpgsql as 'begin return null; end';
create trigger audit after update on inbox execute function audit()
-- problems: after_trigger

begin; alter table inbox disable trigger user; alter table inbox enable trigger user; commit
-- problems: guard, ctid_check
