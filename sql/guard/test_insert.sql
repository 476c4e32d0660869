-- test_insert: delivers a stored message again, expects a unique violation, and rolls back.
-- With `on conflict do nothing`, a trigger that drops every row would pass the test, and the
-- statistics would count it as a duplicate.
--
-- It keeps inboxd's search_path. With the usual one, a consumer could create an overload of a
-- function that a check or a trigger calls, and have it run as the owner.
do $body$
#variable_conflict use_column
declare
  sample  record;
  context text;
begin
  set constraints all immediate;
  begin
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
  exception when unique_violation then
  end;
  -- This tests the conflict clause, and the triggers that fire after a statement.
  insert into {inbox} ({range_column}) select null where false on conflict do nothing;
  raise sqlstate 'IX999';  -- rolls everything back
exception
  when sqlstate 'IX999' then
  -- A check or a trigger may use a name that only the consumer's search_path finds. That is a
  -- failure if no schema has the name, or if the guard has called the code with its own path.
  when undefined_function or undefined_table or undefined_object then
    get stacked diagnostics context = pg_exception_context;
    if strpos(context, {guard}) > 0 or not exists (
      select from (
        select oid, relname from pg_class
        union all select oid, proname from pg_proc
        union all select oid, typname from pg_type
      ) as object (oid, name)
      where oid >= 16384  -- the first oid of users' objects
        and sqlerrm ~ ('(^|[^[:alnum:]_])' || regexp_replace(name, '[^[:alnum:]_]', '.', 'g')
          || '($|[^[:alnum:]_.])')
    ) then
      raise;
    end if;
end
$body$
