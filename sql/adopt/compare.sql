-- compare: fails unless a query finds exactly the expected parts of a table. The error's detail has
-- the parts that it found. The query is a prepared statement, because inserts may be waiting, and
-- to plan it takes several times as long as to run it.
do $body$
declare
  expected constant jsonb := {expected};
  actual   jsonb;
begin
  perform set_config('inboxd.table', {table}, true);
  execute format('execute %I', {query}) into actual;
  if not (actual -> 'parts' @> expected and expected @> (actual -> 'parts')) then
    raise {condition} using message = 'the table has changed', detail = actual -> 'parts';
  end if;
end
$body$
