-- drop_policies: drops the row-level security policies that an event trigger has given a new table.
do $body$
declare
  policy name;
begin
  for policy in select polname from pg_policy where polrelid = {table}::regclass loop
    execute format('drop policy %I on %s', policy, {table});
  end loop;
end
$body$
