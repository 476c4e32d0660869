-- Changes to one partition.

drop table {today}

drop table {yesterday}

-- guard only
drop table {today};
create table inboxd_partitions.{today} partition of inbox (primary key (message_id))
for values from ('2027-03-03') to ('2027-03-04');
alter table {today} owner to app

truncate {today}

set session_replication_role = replica; truncate {yesterday}

alter table inbox detach partition {today}

alter table inbox detach partition {yesterday}; alter table {yesterday} rename to archive

alter table inbox detach partition {yesterday}; alter table inbox add tries int not null default 0

alter table inbox detach partition {yesterday}; alter table {yesterday} alter topic type text

-- guard only
alter table {today} disable trigger all

-- guard only
alter table {today} drop constraint {today}_pkey

alter table {today} add constraint mine
exclude (topic with =) where (right(message_id::text, 2) in ('1f', '65'))
-- undo: alter table {today} drop constraint mine

alter table {today} add constraint mine check (topic = 'other') not valid
-- undo: alter table {today} drop constraint mine

create table topics (name text primary key);
alter table {today} add constraint mine foreign key (topic) references topics not valid
-- undo: alter table {today} drop constraint mine

-- guard only
create table notes as select message_id from {yesterday};
alter table notes add constraint mine foreign key (message_id) references {yesterday}
-- undo: alter table notes drop constraint mine

create trigger mine before insert on {today} for each row execute function swallow()
-- undo: drop trigger mine on {today}

-- guard only
create trigger mine before delete on {yesterday} for each row execute function swallow()
-- undo: drop trigger mine on {yesterday}

-- guard only
create publication mine for table inbox with (publish_via_partition_root);
alter table {yesterday} replica identity nothing
