-- The control schema holds the history, and the state that one maintenance run leaves for the next.
-- Losing it loses no message, because policies and holds are stored in comments on the tables.
--
-- Every migration must be safe to run again, because a restore may have brought back only part of
-- the schema.

-- The inboxes that maintenance runs have seen, so that inboxd notices when one is dropped.
create table if not exists inboxd.inboxes (
  id               uuid primary key,
  policy           jsonb not null,  -- a backup, in case a migration overwrites the policy's comment
  exact_at         timestamptz,     -- when a run last saw the inbox refuse all duplicates
  postponed_since  timestamptz,     -- since when its removals have been waiting for a standby
  is_count_due     boolean not null default false,  -- from an exposure until its count
  doubled_messages bigint not null default 0        -- from a count until its acknowledgement
);

-- The partitions that maintenance runs have seen, so that inboxd notices when one is dropped.
create table if not exists inboxd.partitions (
  inbox       uuid not null,
  name        text not null,     -- compared with the catalog, never used in DDL
  table_oid   bigint not null,
  range       jsonb not null,
  expiry      jsonb,             -- how much of the removal delay has passed
  is_removing boolean not null,  -- set before a run detaches it, so that a later run may drop it
  primary key (inbox, name)
);

create table if not exists inboxd.runs (
  id          bigint primary key,
  started_at  timestamptz not null default clock_timestamp(),
  finished_at timestamptz,                  -- null while running, or if the run was killed
  steps       jsonb not null default '[]',  -- the run's steps, each with its outcome
  error       jsonb                         -- the error that ended the run early
);

-- While maintenance is paused, this table has one row with the time at which the pause ends.
create table if not exists inboxd.pause (
  only_row boolean primary key default true check (only_row),
  until    timestamptz not null,
  reason   text not null
);

-- The history of problems, repairs, runs, policies and operators' commands.
create table if not exists inboxd.events (
  id          bigint primary key,
  at          timestamptz not null default now(),
  actor       text not null,
  description text not null,  -- for example: hold public.inbox 2026-12-21
  reason      text,
  kind        text not null default 'command',
  level       text not null default 'info',
  inboxes     text[] not null default '{}',
  detail      text,
  run         bigint
);

-- The unresolved problems, and the open exposures (periods in which duplicates can get in).
create table if not exists inboxd.problems (
  key   text primary key,  -- identifies the problem by its kind, severity and inbox
  inbox text,
  title text not null,
  since timestamptz not null
);

-- The health verdict last posted to each webhook. It keeps a second inboxd process, or a restarted
-- one, from posting the same change again.
create table if not exists inboxd.webhooks (
  id      integer primary key,  -- a hash of the URL, because the URL itself is a secret
  verdict text not null
);

-- The one consumer that may use an inbox whose key has no column for its name. The Rust library
-- adds the row at its first start, with inboxd.register_consumer, and then refuses to start under
-- another name.
create table if not exists inboxd.consumers (
  inbox text primary key,
  name  text not null
);

-- A vacuum that truncates a table takes an exclusive lock, which would cancel a dump on a standby.
do $body$
declare
  name regclass;
begin
  for name in select oid from pg_class where relnamespace = 'inboxd'::regnamespace and relkind = 'r'
  loop
    execute format('alter table %s set (vacuum_truncate = false, toast.vacuum_truncate = false)',
      name);
  end loop;
end
$body$;

-- Logical replication copies rows, but not the values of sequences. After a move to another server
-- a sequence would repeat old ids, so the next id is computed from the rows.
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

alter table inboxd.runs alter id set default inboxd.next_id('inboxd.runs');
alter table inboxd.events alter id set default inboxd.next_id('inboxd.events')
