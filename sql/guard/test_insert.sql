-- test_insert: inserts a stored message again, expects a unique violation, and rolls back. It
-- avoids `on conflict do nothing`, with which a trigger that discards every row would pass the
-- test, and the statistics would count the test as a duplicate.
--
-- The test keeps inboxd's restricted search_path. With the usual path, a consumer could overload a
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
      -- A consumer has just moved the sample row to today. Skip the test, as for a busy lock.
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
  -- An insert of no rows tests `on conflict do nothing` and the statement-level triggers.
  insert into {inbox} ({named}) select {nulls} where false on conflict do nothing;
  raise sqlstate 'IX999';  -- rolls everything back
exception
  when sqlstate 'IX999' then
  -- A check or a trigger may use a name that only the consumers' search_path finds, which is fine.
  -- Report the error only if no schema has that name, or if the guard called the code, because the
  -- guard restricts the search_path for consumers too.
  when undefined_function or undefined_table or undefined_object then
    get stacked diagnostics context = pg_exception_context;
    if strpos(context, {guard}) > 0 or not exists (
      select from (
        select oid, relname from pg_class
        union all select oid, proname from pg_proc
        union all select oid, typname from pg_type
      ) as object (oid, name)
      where oid >= 16384  -- lower oids belong to built-in objects
        and sqlerrm ~ ('(^|[^[:alnum:]_])' || regexp_replace(name, '[^[:alnum:]_]', '.', 'g')
          || '($|[^[:alnum:]_.])')
    ) then
      raise;
    end if;
end
$body$
