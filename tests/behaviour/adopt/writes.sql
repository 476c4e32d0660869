insert into inbox values (new_id()) on conflict (id) do nothing
-- fails with a guard: 42P10

insert into inbox values (new_id()) on conflict on constraint inbox_pkey do nothing
-- fails with a guard: 42704

insert into inbox values (new_id()) on conflict (id) do update set topic = ''
-- fails with a guard: 42P10

update inbox set id = new_id()
-- fails with a guard: IX003

update ids set id = new_id()
-- fails with a guard: IX003

delete from inbox where ctid in (select ctid from inbox)
-- fails: IX006

update inbox set topic = '' where ctid = any (array(select ctid from inbox))
-- fails: IX006

INSERT INTO "public"."inbox" ("id") VALUES (new_id()) RETURNING "inbox"."xmin"
-- fails: 0A000

insert into inbox values (new_id()) on conflict do nothing returning lower(topic), (xmax=0) as new
-- fails: 0A000

with new as (insert into inbox values (new_id()) returning cmin::text) select count(cmin) from new
-- fails: 0A000

with old as (delete from inbox returning *) insert into archive select * from old
-- fails with a guard: 42601

with old as (delete from inbox as i where id in (select id from inbox limit (9)) returning i.*),
  kept as materialized (select * from old where topic <> '')
insert into public.archive (id, topic) (select k.* from ids join kept k using (id))
-- fails with a guard: 42601

do $$ begin
  with old as (update inbox set topic = '' returning*) insert into archive table old;
end $$
-- fails with a guard: 42601

insert into archive select * from inbox; delete from inbox
-- fails with a guard: 42601

insert into archive select i.* from ids join inbox i using (id); delete from inbox
-- fails with a guard: 42601

insert into archive select id, '' from ids union all select * from inbox; delete from inbox
-- fails with a guard: 42601

insert into archive table inbox; delete from inbox
-- fails with a guard: 42601

insert into inbox select * from json_populate_record(null::inbox, json_build_object('id', new_id()))
-- fails with a guard: 23514

copy inbox from program 'echo 01a40100-0000-7000-8000-000000000000,a' (format csv)
-- fails with a guard: 22P04

/* prepared */ insert into inbox values (new_id()) on conflict do nothing returning *
-- fails with a guard: 0A000

/* prepared */ update inbox set topic = '' returning 1, inbox.*
-- fails with a guard: 0A000

/* prepared */ with old as (delete from inbox returning *) select * from old
-- fails with a guard: 0A000

execute claim
-- fails with a guard: 0A000

insert into inbox values (new_id()) on conflict do nothing returning *
-- has a star

insert into inbox values (new_id(), 'returning xmin') returning ctid, tableoid, id as xmax

insert into inbox select * from unnest(array[new_id()], array['a'])

update inbox set id = id, topic = 'same key'

update inbox set topic = '' returning xmin, xmax

delete from inbox returning xmax, *
-- has a star

delete from inbox where (tableoid, ctid) in (select tableoid, ctid from inbox)

with new as (insert into inbox values (new_id()) returning id) select xmin from inbox

with new as (insert into inbox values (new_id())) update archive set topic = '' returning xmin

with old as (delete from inbox returning *) select * from old
-- has a star

with old as (delete from inbox returning *) insert into archive select id, topic from old
-- has a star

with old as (delete from inbox returning id, topic) insert into archive select * from old

create temporary table batch (like inbox); insert into batch select * from inbox; delete from inbox
-- has a star

do $$ declare old record; begin
  for old in delete from inbox returning * loop insert into archive select old.id; end loop;
end $$
-- has a star

update inbox as i set topic = '' where id = (select id from inbox limit 1 for update skip locked)
returning lower(topic), i.*
-- has a star

do $$ declare old record; begin
  insert into inbox values (new_id()) returning * into old;
  execute 'insert into inbox values (new_id()) returning *' into old;
end $$

insert into inbox select * from unnest(array[new_id()]) as batch (id)
where not exists (select * from inbox where inbox.id = batch.id)

insert into inbox select batch.* from unnest(array[new_id()]) as batch (id)
left join inbox as stored using (id) where stored.id is null

with next as (select * from inbox limit 1 for update skip locked),
  done as (update inbox set topic = '' from next where inbox.id = next.id returning inbox.id)
insert into archive select id from done

select * from inbox; insert into inbox values (new_id())

with new as (insert into inbox values (new_id())) update archive set topic = '' returning *

copy inbox (id, topic) from program 'echo 01a40100-0000-7000-8000-000000000000,a' (format csv)

/* prepared */ insert into inbox values (new_id()) returning 2 * 3, json_build_array(1, inbox.*)

/* prepared */ delete from inbox using ids where inbox.id = ids.id returning ids.*

/* prepared */ with old as (delete from inbox returning id)
insert into archive select id from old returning *
