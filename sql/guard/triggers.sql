-- triggers: creates the guard's triggers on an inbox. Their table lock waits for all writers, so no
-- transaction goes on with an older guard.
create or replace trigger inboxd_guard before insert on {inbox}
for each row execute function {guard}();

create or replace trigger inboxd_key after update of {key} on {inbox}
for each row when (record_image_ne(row({old_key}), row({new_key})))
execute function {keep_key}();

-- This is a `before` trigger, because `after update` does not fire for a row that changes
-- partition.
create or replace trigger inboxd_day before update of inbox_day on {inbox}
for each row execute function {keep_key}();

-- Fire even with `session_replication_role = replica`, so that no setting switches the guard off.
alter table {inbox} enable always trigger inboxd_guard, enable always trigger inboxd_key,
  enable always trigger inboxd_day
