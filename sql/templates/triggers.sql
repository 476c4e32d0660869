-- triggers: connects an inbox to its guard. The lock waits for all writers, so none of them keeps
-- an older guard.
create or replace trigger inboxd_guard before insert on {inbox}
for each row execute function {guard}();

create or replace trigger inboxd_key after update of {key} on {inbox}
for each row when (record_image_ne(row({old_key}), row({new_key})))
execute function {keep_key}()
