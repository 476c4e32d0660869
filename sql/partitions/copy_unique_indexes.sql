-- copy_unique_indexes: copies the extra unique indexes of an earlier partition to a new one.
do $body$
declare
  definition text;
begin
  for definition in
    select substr(pg_get_indexdef(indexrelid), length(format('CREATE UNIQUE INDEX %I ON %s%s ',
      relname, case relkind when 'I' then 'ONLY ' end, indrelid::regclass)))
    from pg_index
    join pg_class on pg_class.oid = indexrelid
    where indexrelid = any (array[{indexes}]::regclass[])
    order by indexrelid
  loop
    execute 'create unique index on ' || {partition} || definition;
  end loop;
end
$body$
