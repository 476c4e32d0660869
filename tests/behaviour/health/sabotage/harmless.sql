-- Changes after which the status stays healthy, and no repair is recorded.

-- guard only
vacuum (full, analyze) inbox, {filter}

reindex table inbox

reindex table concurrently {today}

cluster {yesterday} using {yesterday}_pkey

alter table inbox add note text, add tries int not null default 0

alter table inbox add id bigint generated always as (length(topic)) stored

alter table inbox drop processed_at

alter table inbox alter topic type varchar(100)

create index on inbox (topic); create index on {today} (processed_at)

alter table inbox add check (topic <> '')

create table topics (name text primary key); insert into topics values ('test');
alter table topics owner to app; alter table inbox add foreign key (topic) references topics

alter table {yesterday} rename to yesterday; alter table {today} set schema public

alter table {today} set (fillfactor = 90); comment on table inbox is 'ours'

delete from inbox where right(message_id::text, 1) = '0'

truncate inbox_2027_03_04

create trigger mine before insert on inbox for each row execute function swallow();
alter table inbox disable trigger mine

create view recent as table inbox;
create publication mine for table inbox with (publish_via_partition_root)

-- guard only
alter function inbox_guard cost 50; grant select on inbox to other

revoke insert on inbox from consumers; grant insert (message_id, topic) on inbox to consumers

alter table inbox enable row level security; create policy mine on inbox using (topic = 'test');
do $$ declare name regclass; begin
  for name in select oid from pg_class where relname ~ '^inbox_[2f]' and relkind in ('r', 'p') loop
    execute format('alter table %s enable row level security', name);
  end loop;
end $$

alter role worker set statement_timeout = '5min';
alter database shop set default_transaction_isolation = serializable;
alter database shop set timezone = 'Pacific/Auckland'

create trigger mine before update of topic on inbox for each row execute function swallow()

create table audit (); grant insert on audit to public;
create function note() returns trigger
language plpgsql as 'begin insert into audit default values; return null; end';
create trigger mine after insert on inbox execute function note()

alter role worker set session_replication_role = replica

alter role all set session_replication_role = replica

alter database shop set session_replication_role = replica
