-- What runs remember. Losing it loses no message: policies and holds are stored with their tables.
-- Every migration can be repeated, because a restore may have brought back any part of this.

-- The inboxes that runs have seen, so that a dropped one is reported.
create table if not exists inboxd.inboxes (
  id     uuid primary key,
  policy jsonb not null  -- a copy, in case somebody overwrites the comment that has the original
);

-- The partitions that runs have seen.
create table if not exists inboxd.partitions (
  inbox       uuid not null,
  name        text not null,     -- only compared with the names in the catalog
  table_oid   bigint not null,
  range       jsonb not null,
  expiry      jsonb,             -- how long every run has found it expired
  is_removing boolean not null,  -- set before the detach
  primary key (inbox, name)
);

-- The explicit settings of each replica. No run removes a day that one of them would keep.
create table if not exists inboxd.leases (
  inbox     uuid not null,
  replica   uuid not null,
  settings  jsonb not null,
  is_stored boolean not null,  -- whether the replica has stored them as the policy
  until     timestamptz not null,
  primary key (inbox, replica)
);

create table if not exists inboxd.runs (
  id          bigint generated always as identity primary key,
  started_at  timestamptz not null default clock_timestamp(),
  finished_at timestamptz,                  -- null while it works, and if its process was killed
  steps       jsonb not null default '[]',  -- each with its outcome
  error       jsonb                         -- what ended the run early
);

-- At most one row: maintenance is paused until then.
create table if not exists inboxd.pause (
  only_row boolean primary key default true check (only_row),
  until    timestamptz not null,
  reason   text not null
);

-- The audit log of operators' commands.
create table if not exists inboxd.events (
  id          bigint generated always as identity primary key,
  at          timestamptz not null default now(),
  actor       text not null,
  description text not null,  -- for example: hold public.inbox 2026-12-21
  reason      text
)
