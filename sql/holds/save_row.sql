-- save_row: the trigger function that saves a row which has left a held partition. It stores JSON,
-- so that no change of the inbox's columns can make it fail, and with it the insert of a duplicate.
create or replace function {function}() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
set extra_float_digits = 1 set datestyle = iso set intervalstyle = postgres as $body$
declare
  saved      regclass;
  is_current boolean;
begin
  -- Only a replication worker deletes in a read-only transaction. A write would stop replication.
  if current_setting('transaction_read_only') = 'on' then
    return null;
  end if;
  -- The trigger's condition refers to the table, and that reference follows renames and dumps.
  select refobjid,
    pg_trigger.xmax = 0 or current_setting('transaction_isolation') = 'read committed'
  into saved, is_current
  from pg_trigger
  join pg_depend on classid = 'pg_trigger'::regclass and objid = pg_trigger.oid
  where tgname = tg_name and refclassid = 'pg_class'::regclass and deptype = 'n'
    and pg_relation_filenode(refobjid) is not null  -- an old snapshot can see an earlier hold
    and tgrelid = any (tg_relid || array(select relid::oid from pg_partition_ancestors(tg_relid)));
  if not found then
    raise serialization_failure using hint = 'Retry the transaction.',
      message = 'a retention hold was placed after this transaction began';
  end if;
  -- An old snapshot can miss that the hold was placed again, but that has replaced the trigger.
  if is_current and obj_description(saved, 'pg_class') ~ '"is_released": ?true' then
    return null;
  end if;
  -- A replication worker, which has no query, receives the copy that the publisher has saved.
  if current_setting('session_replication_role') = 'replica' and current_query() is null then
    perform from pg_subscription_rel where srrelid = saved;
    if found then
      return null;
    end if;
  end if;
  execute format('insert into %s (saved_row) values ($1)', saved) using to_json(old);
  return null;
end
$body$
