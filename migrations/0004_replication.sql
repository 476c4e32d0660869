-- Logical replication copies rows, but not the values of sequences. So ids come from the rows.
create or replace function inboxd.next_id(of_table regclass) returns bigint
language plpgsql set search_path = pg_catalog, pg_temp as $body$
declare
  id bigint;
begin
  perform pg_advisory_xact_lock(x'696e626f7867'::bigint);
  execute format('select coalesce(max(id), 0) + 1 from %s', of_table) into id;
  return id;
end
$body$;
grant execute on function inboxd.next_id(regclass) to public;

alter table inboxd.runs alter id drop identity if exists;
alter table inboxd.runs alter id set default inboxd.next_id('inboxd.runs');
alter table inboxd.events alter id drop identity if exists;
alter table inboxd.events alter id set default inboxd.next_id('inboxd.events');

-- The verdict that each webhook got last, so that replicas and restarts post each change once.
create table if not exists inboxd.webhooks (
  id      integer primary key,  -- from a hash of the URL, which is a secret
  verdict text not null
)
