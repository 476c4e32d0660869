-- roles: the service and its consumers, each with no more rights than it needs.
-- Run it once in the application's database, as its owner with the right to create roles, before
-- `inboxd init`.

-- The service. It owns the inboxes, and should own nothing else: SECURITY.md says why. Set its
-- password in psql with: \password inboxd
create role inboxd login;
grant usage, create on schema public to inboxd;

-- To adopt a table of your own, hand it over. You keep all rights to the table:
--   grant inboxd to current_user;
--   alter table inbox owner to inboxd;
-- To adopt a table of another role, such as orders, hand it over too, and then grant orders only
-- the privileges that it needs. If orders must remain the owner, make inboxd a member of it
-- instead. Each of the two roles can then gain the privileges of the other:
--   grant orders to inboxd;

-- Without this, a table that this role creates would land in the control schema of the same name.
alter role inboxd set search_path = public;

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
-- If an application has remained the owner of the inbox, name the applications' own roles instead.
create role inbox_consumer nologin;
