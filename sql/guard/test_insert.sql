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
  -- A check or a trigger may use a name that only the consumers' search_path finds. Then the test
  -- has proven nothing. But consumers fail too if the name has a schema, if no schema has that
  -- name, or if the guard called the code, because the guard restricts their search_path as well.
  -- The message may be in any language, so only the names in it are read.
  when undefined_function or undefined_table or undefined_object then
    get stacked diagnostics context = pg_exception_context;
    if strpos(context, {guard}) = 0 and exists (
      select from (
        select oid, relname, '42P01' from pg_class
        union all select oid, proname, '42883' from pg_proc
        union all select oid, typname, '42704' from pg_type
        union all select oid, collname, '42704' from pg_collation
        union all select oid, cfgname, '42704' from pg_ts_config
      ) as object (oid, name, code)
      -- The types of a function's arguments have their schemas.
      cross join regexp_replace(sqlerrm, '\(.*\)', '()') as message
      where oid >= 16384  -- lower oids belong to built-in objects
        and code = sqlstate and message !~ '\.\S' and case when strpos(message, name) > 0 then
          -- Unlike a word of the message, a name has arguments or is in some kind of quotes.
          message ~ format('(^|\W)%1$s\(|[^\w ] ?%1$s ?[^\w ]',
            regexp_replace(name, '\W', '\\\&', 'g'))
        end
      union all
      -- An operator without a schema follows a space. Its operands' types have their schemas.
      select from pg_operator
      where oid >= 16384 and sqlstate = '42883' and strpos(sqlerrm, ' ' || oprname || ' ') > 0
        and (sqlerrm ~ '\.\S' or strpos(sqlerrm, oprright::regtype::text) > 0)
    ) then
      raise '%', sqlerrm using errcode = 'IX998';
    end if;
    raise;
end
$body$
