-- test_insert: delivers a stored message again, expects a unique violation, and rolls back.
-- With `on conflict do nothing`, a trigger that drops every row would pass the test, and the
-- statistics would count it as a duplicate.
do $body$
#variable_conflict use_column
declare
  sample record;
begin
  set constraints all immediate;
  set local search_path to default;  -- the user's triggers may need it
  insert into {inbox} ({range_column}) select null where false on conflict do nothing;
  begin
    {find_sample}
  exception when serialization_failure then
    -- A consumer has just moved the row to today. The test is skipped, as for a lock.
    raise lock_not_available;
  end;
  if found then
    insert into {inbox} ({columns}) overriding system value values ({values});
    if found then
      raise 'a stored message was accepted as new' using errcode = 'IX005';
    end if;
    raise 'the row was dropped before it reached the table';
  end if;
  raise unique_violation;
exception when unique_violation then
end
$body$
