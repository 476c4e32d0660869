-- triggers: connects an inbox to its guard. The lock waits for all writers, so none of them keeps
-- an older guard.
create or replace trigger inboxd_guard before insert on {inbox}
for each row execute function {guard}();

create or replace trigger inboxd_key after update of {key} on {inbox}
for each row when (record_image_ne(row({old_key}), row({new_key})))
execute function {keep_key}();

-- An `after` trigger would not fire for a row that moves to another partition.
create or replace trigger inboxd_day before update of inbox_day on {inbox}
for each row execute function {keep_key}();

-- With `session_replication_role = replica`, the guard then reports the row that passes it.
alter table {inbox} enable always trigger inboxd_guard, enable always trigger inboxd_key,
  enable always trigger inboxd_day
