-- keep_while: a function that raises an error if a row of an expired partition matches the
-- operator's keep_while condition. The error prevents the partition's removal. The function has its
-- caller's rights, because the argument could be a view that runs the caller's code.
create or replace function {function}(day regclass) returns void
language plpgsql set search_path = pg_catalog, pg_temp as $body$
declare
  condition constant text := {condition};
  matches boolean;
begin
  execute format(e'select exists (select 1 from %s where (%s\n))', day, condition) into matches;
  if matches then
    raise '% has unfinished work: a row matches keep_while (%)', day, condition
      using errcode = 'IX004';
  end if;
end
$body$
