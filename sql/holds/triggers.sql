-- triggers: saves the rows that leave a partition, and notes a loss of those saved rows.

-- The condition is always true. It tells the function where to save, and makes PostgreSQL refuse a
-- plain `drop` of that table.
create or replace trigger inboxd_hold after delete on {partition}
for each row when ({table_name}::regclass is not null) execute function {save_row}();
alter table {partition} enable always trigger inboxd_hold;

-- After the release, the table can be emptied, even by a new owner.
create or replace trigger inboxd_change before delete or truncate on {table}
when (obj_description({table_name}::regclass, 'pg_class') ~ '"is_released": ?false')
execute function {note_change}();
alter table {table} enable always trigger inboxd_change
