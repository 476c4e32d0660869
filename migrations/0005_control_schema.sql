-- The control schema: the state that runs keep between each other, and the history. Losing it loses
-- no message, because policies and holds are stored in comments on the tables themselves.
--
-- Every migration must be repeatable, because a restore may have brought back any part of it. This
-- one replaces the migrations 1 to 4, and upgrades a schema that they have created.

-- The inboxes that runs have seen, so that a dropped one is reported.
create table if not exists inboxd.inboxes (
  id       uuid primary key,
  policy   jsonb not null,  -- a backup, in case a migration overwrites the comment with the policy
  exact_at timestamptz      -- when a run last saw the inbox refuse all duplicates
);

-- The partitions that runs have seen, so that a dropped one is reported.
create table if not exists inboxd.partitions (
  inbox       uuid not null,
  name        text not null,     -- only compared with the names in the catalog
  table_oid   bigint not null,
  range       jsonb not null,
  expiry      jsonb,             -- how much of the removal delay has passed
  is_removing boolean not null,  -- set before a run detaches it, so that a later run may drop it
  primary key (inbox, name)
);

create table if not exists inboxd.runs (
  id          bigint primary key,
  started_at  timestamptz not null default clock_timestamp(),
  finished_at timestamptz,                  -- null while it works, and if its process was killed
  steps       jsonb not null default '[]',  -- each with its outcome
  error       jsonb                         -- the error that ended the run early
);

-- At most one row: maintenance is paused until then.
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

-- The problems and exposures that have begun and have not ended yet.
create table if not exists inboxd.problems (
  key   text primary key,  -- kind, severity and inbox
  inbox text,
  title text not null,
  since timestamptz not null
);

-- The verdict that each webhook got last, so that replicas and restarts post each change once.
create table if not exists inboxd.webhooks (
  id      integer primary key,  -- from a hash of the URL, which is a secret
  verdict text not null
);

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

alter table inboxd.runs alter id drop identity if exists;
alter table inboxd.runs alter id set default inboxd.next_id('inboxd.runs');
alter table inboxd.events alter id drop identity if exists;
alter table inboxd.events alter id set default inboxd.next_id('inboxd.events');

-- Version 0.3 had leases, and kept an open exposure in a column of its own.
drop table if exists inboxd.leases;
insert into inboxd.problems (key, inbox, title, since)
select 'exposure/' || id, policy ->> 'table', cause, coalesce(exact_at, 'epoch')
from inboxd.inboxes, jsonb_extract_path_text(to_jsonb(inboxes), 'exposed_by') as cause
where cause is not null
on conflict do nothing;
alter table inboxd.inboxes drop if exists exposed_by
