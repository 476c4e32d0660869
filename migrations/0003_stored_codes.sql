-- Version 2 found three facts by the wording of the history. From version 3 on, they are stored
-- under codes:
--
-- * The row `exposure/ID/test` of inboxd.problems has the latest result of an inbox's test insert,
--   once one has failed. Its title is `failed` or `passed`.
-- * The row `exposure/ID/marks` has the number of times in a row that such a test has marked the
--   guard for repair as its title, and the time of the last mark.
-- * `inboxd resume` keeps the row of inboxd.pause, with its time and the reason `inboxd:resumed`.
--
-- None gets a column, because a new column would stop a subscriber that receives these tables.
-- Version 2 leaves a row alone whose key begins with `exposure/`.
--
-- This file only adds rows that are missing, so it also runs while DDL has to wait.

insert into inboxd.problems (key, title, since)
select key || '/test', 'failed', clock_timestamp() from inboxd.problems
where key like 'exposure/%' and title = 'a stored message was accepted as new'
on conflict (key) do nothing;

insert into inboxd.problems (key, title, since)
select format('exposure/%s/test', record.id), 'passed', max(event.at)
from inboxd.inboxes as record
join inboxd.events as event on record.policy ->> 'table' = any (event.inboxes)
where event.kind = 'exposure' and event.detail like '%a stored message was accepted as new%'
group by record.id
on conflict (key) do nothing;

with mark as (
  select record.id as inbox, event.id, event.at, event.description like '%repair' as is_first
  from inboxd.inboxes as record
  join inboxd.events as event on record.policy ->> 'table' = any (event.inboxes)
  where event.description like any (array[
    '%: a stored message was accepted as new, so the guard trigger needs a repair',
    '%: a stored message was accepted as new again, so the repair is repeated'
  ])
),
series as (select inbox, max(id) as first_id from mark where is_first group by inbox)
insert into inboxd.problems (key, title, since)
select format('exposure/%s/marks', inbox), count(*)::text, max(at)
from mark join series using (inbox)
where id >= first_id and at <= clock_timestamp()
group by inbox
on conflict (key) do nothing;

insert into inboxd.pause (until, reason)
select at, 'inboxd:resumed' from inboxd.events where description = 'resume' and at <= now()
order by at desc limit 1
on conflict (only_row) do nothing
