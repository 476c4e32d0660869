-- triggers: connects an inbox to its guard. The lock waits for all writers, so none of them keeps
-- an older guard.
create or replace trigger inboxd_guard before insert on {inbox}
for each row execute function {guard}();

-- An update of the key would escape the guard.
create or replace function {keep_key}() returns trigger language plpgsql as $body$ begin
  raise 'the key of a message cannot be updated'
    using errcode = 'IX003', hint = 'Delete the row, and insert it with the new key.';
end $body$;

create or replace trigger inboxd_key after update of {key} on {inbox}
for each row when (record_image_ne(row({old_key}), row({new_key})))
execute function {keep_key}()
