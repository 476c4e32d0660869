-- copy_indexes: copies indexes of an earlier partition to a new one.
do $body$
declare
  command text;
  definition text;
begin
  for command, definition in
    select prefix, substr(pg_get_indexdef(indexrelid), length(format('%s %I on %s%s ',
      prefix, relname, case relkind when 'I' then 'only ' end, indrelid::regclass)))
    from pg_index
    join pg_class on pg_class.oid = indexrelid
    cross join concat('create ', case when indisunique then 'unique ' end, 'index') as prefix
    where indexrelid = any (array[{indexes}]::regclass[])
    order by indexrelid
  loop
    execute command || ' on ' || {partition} || definition;
  end loop;
end
$body$
