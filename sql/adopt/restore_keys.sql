-- restore_keys: gives an empty partition the unique keys that the table had before its adoption, in
-- place of its own. They get their old names when that partition becomes the ordinary table.
do $body$
begin
  if exists (select from {partition}) then
    raise '% has got rows in the meantime', {partition_name} using hint = 'Run the command again.';
  end if;
  begin
    {changes};

    -- This fails unless the messages' key is unique again. It inserts nothing.
    insert into {partition} (inbox_day) select null where false on conflict ({key}) do nothing;
    -- Logical replication needs an identity for every update.
    if not exists (
      select from pg_index where indrelid = {partition_name}::regclass and indisprimary
    ) then
      alter table {partition} replica identity full;
    end if;
  exception when syntax_error_or_access_rule_violation then
    -- The partition keeps its own keys, and the last step of the undo names the differences.
    raise warning 'the old keys no longer fit: %', sqlerrm;
  end;
end
$body$
