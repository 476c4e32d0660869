-- save_row: the trigger function that saves a row which has left a held partition. It stores JSON,
-- so that no change of the inbox's columns can make it fail, and with it the insert of a duplicate.
create or replace function {function}() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
set extra_float_digits = 1 set datestyle = iso set intervalstyle = postgres as $body$
declare
  saved regclass;
begin
  -- A subscriber may be read-only by default. A write here would then fail and stop replication.
  if current_setting('transaction_read_only') = 'on' then
    return null;
  end if;
  -- The trigger's condition refers to the table, and that reference follows renames and dumps.
  select refobjid into saved
  from pg_trigger
  join pg_depend on classid = 'pg_trigger'::regclass and objid = pg_trigger.oid
  where tgname = tg_name and refclassid = 'pg_class'::regclass and deptype = 'n'
    and pg_relation_filenode(refobjid) is not null  -- an old snapshot can see an earlier hold
    and tgrelid = any (tg_relid || array(select relid::oid from pg_partition_ancestors(tg_relid)));
  if not found then
    raise serialization_failure using hint = 'Retry the transaction.',
      message = 'a retention hold was placed after this transaction began';
  end if;
  execute format('insert into %s (saved_row) values ($1)', saved) using to_json(old);
  return null;
end
$body$
