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

insert into inbox values (new_id(), 'returning xmin') returning ctid, tableoid, id as xmax

insert into inbox select * from unnest(array[new_id()], array['a'])

update inbox set id = id, topic = 'same key'

update inbox set topic = '' returning xmin, xmax

delete from inbox returning xmax, *

delete from inbox where (tableoid, ctid) in (select tableoid, ctid from inbox)

with new as (insert into inbox values (new_id()) returning id) select xmin from inbox

with new as (insert into inbox values (new_id())) update archive set topic = '' returning xmin

with old as (delete from inbox returning *) select * from old

with old as (delete from inbox returning *) insert into archive select id, topic from old

with old as (delete from inbox returning id, topic) insert into archive select * from old

with old as (delete from inbox returning *) insert into archive_with_day select * from old

with old as (delete from inbox returning *)
insert into archive select ids.*, to_json(old.*) from old, ids where exists (select * from old)

create temporary table batch (like inbox); insert into batch select * from inbox; delete from inbox

do $$ declare old record; begin
  for old in delete from inbox returning * loop insert into archive select old.id; end loop;
  insert into inbox values (new_id()) returning * into old;
end $$

copy inbox (id, topic) from program 'echo 01a40100-0000-7000-8000-000000000000,a' (format csv)

/* prepared */ insert into inbox values (new_id()) returning 2 * 3, json_build_array(1, inbox.*)

/* prepared */ with old as (delete from inbox returning *) select count(*) from old

/* prepared */ delete from inbox using ids where inbox.id = ids.id returning ids.*

/* prepared */ with old as (delete from inbox returning *)
insert into archive select id from old returning *
