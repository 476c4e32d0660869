-- restore_keys: gives an empty day the unique keys that the table had before its adoption, in
-- place of its own. They get their old names when that day becomes the ordinary table.
do $body$
begin
  if exists (select from {day}) then
    raise '% has got rows in the meantime', {day_name} using hint = 'Run the command again.';
  end if;
  begin
    {changes};

    -- This fails unless the messages' key is unique again. It inserts nothing.
    insert into {day} (inbox_day) select null where false on conflict ({key}) do nothing;
    -- Logical replication needs an identity for every update.
    if not exists (select from pg_index where indrelid = {day_name}::regclass and indisprimary) then
      alter table {day} replica identity full;
    end if;
  exception when syntax_error_or_access_rule_violation then
    -- The day keeps its own keys, and the last step of the undo names the differences.
    raise warning 'the old keys no longer fit: %', sqlerrm;
  end;
end
$body$
