-- keep_key: refuses an update of the key or of inbox_day. The guard checks only inserts, so such an
-- update could create a duplicate.
create or replace function {function}() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp as $body$
begin
  if tg_name = 'inboxd_day' and pg_trigger_depth() > 1
     and current_setting('inboxd.guarded', true) <> ''
  then
    return new;  -- the guard itself is moving a duplicate's row to another day
  elsif tg_name = 'inboxd_day' and current_setting('inboxd.guarded', true) = 'undo'
     and has_table_privilege(tg_relid, 'update')
  then
    return new;  -- `inboxd adopt --undo` is moving the row. Only the owner may update a day
  elsif current_query() is null and current_setting('session_replication_role') = 'replica' then
    return new;  -- logical replication is applying this update, and an error would stop it
  elsif tg_name = 'inboxd_key' then
    raise 'the message key cannot be updated'
      using errcode = 'IX003', hint = 'Delete the row, and insert a new one with the new key.';
  elsif new.inbox_day is distinct from old.inbox_day then
    raise 'inbox_day cannot be updated'
      using errcode = 'IX003', hint = 'Leave inbox_day out of the statement.';
  end if;
  return new;
end
$body$
