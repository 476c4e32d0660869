-- From version 2 on, the control schema records which table each inbox is:
--
-- * The JSON in inboxd.inboxes.policy also has `table_version`, which is the table's oid with the
--   xmin of its column `ctid`, and the inbox's earlier names as `former_names`. Each run writes both.
-- * The rows of inboxd.partitions whose inbox is the nil UUID are present days that another table
--   has taken from an inbox.
--
-- Neither gets a column, because a new column would stop a subscriber that receives these tables.

-- Registers a name for an inbox that has none, and returns the inbox's name. Every role that may
-- insert into the inbox can call it, and needs no privilege on inboxd.consumers. It qualifies every
-- name, because a hardening script may replace its search_path with an empty one, in which the
-- caller's temporary objects come first.
create or replace function inboxd.register_consumer(of_inbox regclass, new_name text) returns text
language plpgsql security definer set search_path = pg_catalog, pg_temp as $body$
declare
  -- In this function, current_user is its owner.
  caller pg_catalog.name := case
    when pg_catalog.current_setting('role') operator(pg_catalog.=) 'none' then session_user
    else pg_catalog.current_setting('role')
  end;
  inbox_name pg_catalog.text := (pg_catalog.pg_identify_object(
    'pg_catalog.pg_class'::pg_catalog.regclass::pg_catalog.oid, of_inbox::pg_catalog.oid, 0
  )).identity;
begin
  if pg_catalog.has_any_column_privilege(caller, of_inbox::pg_catalog.oid, 'insert') is not true
  then
    raise insufficient_privilege
      using message = pg_catalog.format('the role %s may not insert into %s', caller, of_inbox);
  end if;
  insert into inboxd.consumers (inbox, name) values (inbox_name, new_name)
  on conflict (inbox) do nothing;
  return (select name from inboxd.consumers where inbox operator(pg_catalog.=) inbox_name);
end
$body$
