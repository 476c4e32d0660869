-- ctid_triggers: runs check_ctid.sql after updates and deletes. This takes two triggers, because a
-- trigger with a transition table can have only one event.
create or replace trigger inboxd_update after update on {inbox}
referencing old table as old_rows execute function {function}();

create or replace trigger inboxd_delete after delete on {inbox}
referencing old table as old_rows execute function {function}();

alter table {inbox} enable always trigger inboxd_update, enable always trigger inboxd_delete
