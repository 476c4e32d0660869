-- Changes to the functions, the filter, the sequence and their schema.

create or replace function inboxd_partitions.inbox_guard() returns trigger
language plpgsql security definer as 'begin return new; end'

alter function inbox_guard security invoker

alter function inbox_guard stable

alter function inbox_guard set transaction_read_only = on

alter function inbox_guard owner to other

drop function inbox_guard cascade

create or replace function inboxd_partitions.inbox_day() returns date
language sql stable return date '2030-01-01'

drop function inbox_day cascade

revoke execute on function inbox_day from public

drop table {filter}

drop table inbox_filter

alter table inbox_filter rename bucket to slot

update {filter} set fingerprints = ''

alter table inbox_filter alter fingerprints type bytea using ''

revoke all on {filter} from app

drop sequence inbox_latest

alter sequence inbox_latest maxvalue 10 restart

alter sequence inbox_latest set schema public

alter schema inboxd_partitions rename to elsewhere

drop schema inboxd_partitions cascade
