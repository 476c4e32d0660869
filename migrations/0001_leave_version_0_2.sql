-- Version 0.2 knew inboxes and holds by name. Each hold moves into the comment of its partition.
do $$
declare
  held record;
begin
  if to_regclass('inboxd.audit') is null then
    return;
  end if;
  for held in
    select
      objoid::regclass as partition,
      coalesce(lower_bound, upper_bound - interval '1 day')::date as day,
      hold_reason
    from inboxd.partitions
    join pg_description on objoid::regclass::text = name and classoid = 'pg_class'::regclass
    where hold_reason is not null and description = 'Managed by inboxd'
  loop
    execute format(
      'comment on table %s is %L', held.partition,
      format('Managed by inboxd: {"holds":{"%s":%s}}', held.day, to_json(held.hold_reason))
    );
  end loop;
  drop table if exists inboxd.inboxes, inboxd.partitions, inboxd.runs, inboxd.migrations;
  alter table inboxd.audit rename to events;
  alter table inboxd.events rename column act to description;
end
$$
