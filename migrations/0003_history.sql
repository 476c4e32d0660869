-- The audit log becomes the history of everything: problems, repairs, runs, policies and commands.
alter table inboxd.events
  add if not exists kind    text not null default 'command',
  add if not exists level   text not null default 'info',
  add if not exists inboxes text[] not null default '{}',
  add if not exists detail  text,
  add if not exists run     bigint;

-- The problems whose beginning is in the history, and whose end is not.
create table if not exists inboxd.problems (
  key   text primary key,  -- kind, severity and inbox
  inbox text,
  title text not null,
  since timestamptz not null
);

alter table inboxd.inboxes
  -- When it was last seen to refuse all duplicates.
  add if not exists exact_at   timestamptz,
  -- The defect that lets duplicates through now, or null.
  add if not exists exposed_by text
