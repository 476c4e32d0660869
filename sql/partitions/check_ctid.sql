-- check_ctid: refuses an update or a delete that selects rows by ctid without tableoid. The same
-- ctid occurs in every partition, so such a statement also changes unrelated rows.
create or replace function {function}() returns trigger language plpgsql as $body$
begin
  -- Skip the costly check for the guard's own updates, and for statements that changed one row.
  if pg_catalog.pg_trigger_depth() operator(pg_catalog.>) 1
     and pg_catalog.current_setting('inboxd.guarded', true) operator(pg_catalog.<>) ''
  then
    return null;
  end if;
  perform from old_rows offset 1;
  if not found then
    return null;
  elsif pg_catalog.current_setting('inboxd.guarded', true) operator(pg_catalog.=) 'undo' then
    return null;
  end if;

  declare
    -- Restrict search_path, or another role's overloaded function could run with the caller's
    -- rights.
    callers_path constant pg_catalog.text := pg_catalog.current_setting('search_path');
    own_path constant pg_catalog.text :=
      pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    comments_and_literals constant pg_catalog.text := $pattern$(?x)
      --[^\n]* | /\*(?:[^*]|\*+[^*/])*\*+/
      | \m[eE]'(?:[^'\\]|\\.)*' | '[^']*' | \$(?:[a-zA-Z_]\w*)?\$[^$]*\$(?:[a-zA-Z_]\w*)?\$
    $pattern$;
    -- This pattern captures the text after the target table of an update, a delete or a merge.
    from_target constant pg_catalog.text := format(
      $pattern$(?x) \m(?:update | delete\s+from | merge\s+into)\M \s*
        (?: (?:"[^"]*" | \w+) \s*\.\s* )* "?%s(?!\w) (.*)$pattern$,
      regexp_replace(lower(tg_table_name), '[^[:alnum:]_]', '.', 'g'));
    harmless_uses constant pg_catalog.text :=
      $pattern$\morder\s+by\s+[\w."]*ctid|\mreturning\M[^)]*$pattern$;
    caller   pg_catalog.text;
    words    pg_catalog.text[];
    is_wrong boolean := false;
  begin
    -- Find the statement's text: in the call stack, or in current_query() if a client sent it. The
    -- stack omits the text of loops, prepared statements and SQL functions, so look those up too.
    get diagnostics caller = pg_context;
    caller := coalesce(substring(caller from e'\n(.*)'), current_query());
    select found_words into words
    from (
      select caller
      union all
      select statement from pg_cursors where caller is distinct from current_query()
      union all
      select statement from pg_prepared_statements
      where from_sql and caller ~* 'execute' and strpos(lower(caller), lower(name)) > 0
      union all
      select coalesce(pg_get_function_sqlbody(oid), prosrc) from pg_proc
      where caller is distinct from current_query()
        -- The planner evaluates this in any case, which would take long for a large statement.
        and proname = any (regexp_split_to_array(left(caller, 4000), '[^[:alnum:]_]+')::name[])
        and prolang = (select oid from pg_language where lanname = 'sql')
    ) as source (text)
    cross join string_to_table(regexp_replace(text, comments_and_literals, ' ', 'g'), ';') as part
    cross join regexp_replace(substring(lower(part) from from_target), harmless_uses, '', 'g')
      as rest
    cross join regexp_split_to_array(rest, '[^[:alnum:]_]+') as found_words
    where strpos(lower(text), 'ctid') > 0  -- a cheap test before the regular expressions
      and 'ctid' = any (found_words) and 'tableoid' <> all (found_words);

    if 'inbox_day' = any (words) and pg_get_partkeydef(tg_relid) = 'RANGE (inbox_day)' then
      is_wrong := (select count(distinct inbox_day) > 1 from old_rows);
    elsif words is not null then
      -- Refuse whenever several partitions have data. Even changed rows from a single partition can
      -- be the wrong ones, if the intended rows were deleted meanwhile.
      is_wrong := (
        select count(*) > 1 from pg_partition_tree(tg_relid) where pg_relation_size(relid) > 0
      );
    end if;
    if is_wrong then
      raise '% is partitioned, so the same ctid can match a row in each partition',
        tg_relid::regclass
        using errcode = 'IX006', hint = format('Select the rows by their message key, or write: '
          'where (tableoid, ctid) in (select tableoid, ctid from %s where ...)',
          tg_relid::regclass);
    end if;
    perform set_config('search_path', callers_path, true);
    return null;
  end;
end
$body$
