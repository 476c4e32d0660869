-- check_removal: aborts the removal of a partition if it was put on hold, maintenance was paused,
-- or the policy changed after the plan was made. It also does so while somebody is detaching one of
-- the partition's own partitions, which queries no longer see, but `drop table` would take along.
do $body$
declare
  pending record;
begin
  -- These locks make a new hold or pause wait until this transaction ends.
  lock table {partition} in share update exclusive mode;
  perform pg_advisory_xact_lock_shared({pause_lock});
  if (obj_description({partition_name}::regclass, 'pg_class') = {removable_comment}) is not true
  then
    raise '% is on hold, or no longer managed by inboxd', {partition_name}::regclass;
  elsif exists (select from inboxd.pause where until > clock_timestamp() and reason <> {resumed})
  then
    raise 'maintenance is paused';
  elsif not exists (
    select from pg_description
    where objoid = {inbox_name}::regclass and strpos(description, {policy}) > 0
  ) or exists (select from pg_inherits where inhrelid = {partition_name}::regclass) <> {is_attached}
  then
    raise '% has changed since the plan was made', {inbox_name}::regclass;
  end if;

  with recursive tree as (
    select * from pg_inherits where inhparent = {partition_name}::regclass
    union all
    select child.* from tree join pg_inherits as child on child.inhparent = tree.inhrelid
  )
  select inhparent::regclass as parent, inhrelid::regclass as child into pending
  from tree where inhdetachpending;
  if found then
    raise 'the detach of % is unfinished, and that table would be removed too. To finish it, run '
      '`alter table % detach partition % finalize`', pending.child, pending.parent, pending.child;
  end if;
end
$body$
