-- restore_keys: gives an empty day the unique keys that the table had before its adoption, in
-- place of its own. They get their old names when that day becomes the ordinary table.
do $body$
declare
  original   constant jsonb := {original};
  day        constant regclass := {day};
  own        record;
  key        record;
  renamed    record;
  definition text;
  name       text;
begin
  if exists (select from {day_table}) then
    raise '% has got rows in the meantime', day using hint = 'Run the command again.';
  end if;
  begin
    for own in
      select indexrelid::regclass as index, conname
      from pg_index
      join pg_class on pg_class.oid = indexrelid and not relispartition
      left join pg_constraint on conindid = indexrelid and conrelid = indrelid and contype <> 'f'
      where indrelid = day and indisunique
    loop
      execute coalesce('alter table ' || day || ' drop constraint ' || quote_ident(own.conname),
        'drop index ' || own.index);
    end loop;

    for key in
      select value, number from jsonb_array_elements(original -> 'keys')
        with ordinality as keys (value, number)
    loop
      definition := key.value ->> 'definition';
      -- A column that was renamed since the adoption still has its number.
      for renamed in
        select original -> 'columns' ->> (attnum - 1) as old, attname as new from pg_attribute
        where attrelid = {inbox}::regclass and not attisdropped
          and attnum between 1 and jsonb_array_length(original -> 'columns')
          and not original -> 'columns' ? attname and attname <> 'inbox_day'
      loop
        definition := regexp_replace(definition,
          '(?<![\w"])' || regexp_replace(quote_ident(renamed.old), '\W', '.', 'g') || '(?![\w"])',
          replace(quote_ident(renamed.new), '\', '\\'), 'g');
      end loop;
      name := {prefix} || key.number;
      begin
        execute format('create unique index %I on %s %s', name, day, definition);
        if key.value ->> 'constraint' is not null then
          execute format('alter table %s add constraint %I %s using index %2$I', day, name,
            case key.value ->> 'constraint' when 'p' then 'primary key' else 'unique' end);
        end if;
      exception when undefined_column then
        -- An ordinary table also loses a key when one of its columns is dropped.
      end;
    end loop;

    -- This fails unless the messages' key is unique again. It inserts nothing.
    insert into {day_table} (inbox_day) select null where false on conflict ({key}) do nothing;
    -- Logical replication needs an identity for every update.
    if not exists (select from pg_index where indrelid = day and indisprimary) then
      alter table {day_table} replica identity full;
    end if;
  exception when syntax_error_or_access_rule_violation then
    raise warning 'the keys get new names, because the old definitions no longer fit: %', sqlerrm;
  end;
end
$body$
