-- copy_indexes: copies indexes of an earlier partition to a new one. Each former key becomes a
-- plain index, which tables.sql and unique_keys.sql recognise by its name. Existing inboxes have
-- the prefix `inboxd_serial_`, so every kind of key gets it.
do $body$
declare
  copy record;
  index_name name;
begin
  for copy in
    with index as (
      select indexrelid, indrelid, indisunique,
        indexrelid = any (array[{former_keys}]::regclass[]) as is_former_key,
        substr(pg_get_indexdef(indexrelid), length(format('create %sindex %I on %s%s ',
          case when indisunique then 'unique ' end, relname,
          case relkind when 'I' then 'only ' end, indrelid::regclass))) as definition
      from pg_index join pg_class on pg_class.oid = indexrelid
      where indrelid = {inbox}::regclass or indexrelid = any (array[{indexes}]::regclass[])
    )
    select * from index
    where indexrelid = any (array[{indexes}]::regclass[])
      -- The attach gives each index of the inbox the oldest one that matches it, and both are then
      -- dropped together. So an index like that of a former key gets an earlier copy of its own.
      or not indisunique and definition in (select definition from index where is_former_key)
    order by is_former_key, indexrelid
  loop
    if copy.is_former_key then
      for number in 1..100000 loop
        index_name := format('inboxd_serial_%s_%s', number, (parse_ident({partition}))[2]);
        exit when not exists (select from pg_class where relname = index_name);
      end loop;
      execute format('create index %I on %s%s', index_name, {partition}, copy.definition);
    else
      execute format('create %sindex on %s%s',
        case when copy.indisunique then 'unique ' end, {partition}, copy.definition);
    end if;
  end loop;
end
$body$
