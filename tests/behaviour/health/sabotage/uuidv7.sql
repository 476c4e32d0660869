-- Changes to a UUIDv7 inbox, in the place of those that name the guard's objects or its column.

alter table inbox drop constraint inbox_pkey

alter table inbox add constraint mine unique (message_id) deferrable
-- undo: alter table inbox drop constraint mine

create unique index mine on {today} (topic) where right(message_id::text, 2) in ('1f', '65')
-- undo: drop index mine

drop table {today};
create table inboxd_partitions.{today} partition of inbox
for values from ('01a408af-c000-0000-0000-000000000000') to ('01a40dd6-1c00-0000-0000-000000000000');
alter table {today} owner to app

drop schema inboxd_partitions cascade
