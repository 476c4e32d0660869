-- restore_keys: gives an empty day the unique keys that the table had before its adoption, in
-- place of its own. They get their old names when that day becomes the ordinary table.
--
-- It never adds a rule. An old key is restored only if it contains the messages' key, or if the day
-- has the same key already. One that a migration has removed would skip new messages.
do $body$
declare
  original    constant jsonb := {original};
  day         constant regclass := {day};
  key_columns constant smallint[] := array(
    select attnum from pg_attribute where attrelid = day and attname = any (array[{key_names}])
  );
  old         record;
  renamed     record;
  drop_own    text;
  definition  text;
  same        regclass;
  name        text;
begin
  if exists (select from {day_table}) then
    raise '% has got rows in the meantime', day using hint = 'Run the command again.';
  end if;
  begin
    for drop_own in
      select coalesce('alter table ' || day || ' drop constraint ' || quote_ident(conname),
        'drop index ' || indexrelid::regclass)
      from pg_index
      join pg_class on pg_class.oid = indexrelid and not relispartition
      left join pg_constraint on conindid = indexrelid and conrelid = indrelid and contype <> 'f'
      where indrelid = day and indisunique and (indkey::smallint[])[:indnkeyatts - 1] @> key_columns
    loop
      execute drop_own;
    end loop;

    for old in
      select key, number from jsonb_array_elements(original -> 'keys')
        with ordinality as keys (key, number)
    loop
      definition := old.key ->> 'definition';
      -- A column that was renamed since the adoption still has its number.
      for renamed in
        select original -> 'columns' ->> (attnum - 1) as before, attname from pg_attribute
        where attrelid = {inbox}::regclass and not attisdropped
          and attnum between 1 and jsonb_array_length(original -> 'columns')
          and not original -> 'columns' ? attname and attname <> 'inbox_day'
      loop
        definition := regexp_replace(definition,
          '(?<![\w"])' || regexp_replace(quote_ident(renamed.before), '\W', '.', 'g')
            || '(?![\w"])',
          replace(quote_ident(renamed.attname), '\', '\\'), 'g');
      end loop;
      select indexrelid into same from pg_index
      where indrelid = day and indisunique and not pg_get_indexdef(indexrelid) ~ '_key_[0-9]+"? ON '
        and right(pg_get_indexdef(indexrelid), length(definition)) = definition;
      name := {prefix} || old.number;
      begin
        execute format('create unique index %I on %s %s', name, day, definition);
        if same is not null then
          execute 'drop index ' || same;
        elsif not exists (
          select from pg_index join pg_class on oid = indexrelid
          where indrelid = day and relname = name
            and (indkey::smallint[])[:indnkeyatts - 1] @> key_columns
        ) then
          raise undefined_column;
        end if;
        if old.key ->> 'constraint' is not null then
          execute format('alter table %s add constraint %I %s using index %2$I', day, name,
            case old.key ->> 'constraint' when 'p' then 'primary key' else 'unique' end);
        end if;
      exception when undefined_column then
        -- A migration has removed this key, or one of its columns.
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
