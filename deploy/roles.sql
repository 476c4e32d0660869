-- roles: the service and its consumers, each with no more rights than it needs.
-- Run it once in the application's database, as its owner with the right to create roles, before
-- `inboxd init`.

-- The service. It owns the inboxes. Set its password in psql with: \password inboxd
-- To adopt a table of another role, make it a member of that role: grant orders to inboxd;
create role inboxd login;
grant usage, create on schema public to inboxd;

-- Lets inboxd create the schemas inboxd and inboxd_partitions if they are missing.
do $$ begin execute format('grant create on database %I to inboxd', current_database()); end $$;

-- Lets problems name the sessions that block maintenance. Managed servers may refuse it.
do $$ begin
  grant pg_read_all_stats to inboxd;
exception when insufficient_privilege then
  raise notice 'inboxd works without pg_read_all_stats, too';
end $$;

-- The right to insert. Name it in the configuration, consumer_roles = ["inbox_consumer"], and grant
-- it to applications: grant inbox_consumer to orders;
create role inbox_consumer nologin;
