-- check_ctid: refuses an update or a delete that has addressed rows by ctid without tableoid. Each
-- day has the same ctids, so such a statement also changes rows that it did not mean.
create or replace function {function}() returns trigger language plpgsql as $body$
begin
  -- Most statements change one row, as the guard's move does.
  if pg_catalog.pg_trigger_depth() operator(pg_catalog.>) 1
     and pg_catalog.current_setting('inboxd.guarded', true) operator(pg_catalog.<>) ''
  then
    return null;
  end if;
  perform from old_rows offset 1;
  if not found then
    return null;
  end if;

  declare
    -- With the caller's search_path, another role's overload could run with the caller's rights.
    callers_path constant pg_catalog.text := pg_catalog.current_setting('search_path');
    own_path constant pg_catalog.text :=
      pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    comments_and_literals constant pg_catalog.text := $pattern$(?x)
      --[^\n]* | /\*(?:[^*]|\*+[^*/])*\*+/
      | \m[eE]'(?:[^'\\]|\\.)*' | '[^']*' | \$(?:[a-zA-Z_]\w*)?\$[^$]*\$(?:[a-zA-Z_]\w*)?\$
    $pattern$;
    -- The part of a statement that chooses the rows of this table.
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
    -- The first line of the context is this function. Without further lines, a client has sent the
    -- statement. The context lacks the text of a loop, a prepared statement or an SQL function.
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
        and proname = any (regexp_split_to_array(caller, '[^[:alnum:]_]+')::name[])
        and prolang = (select oid from pg_language where lanname = 'sql')
    ) as source (text)
    cross join string_to_table(regexp_replace(text, comments_and_literals, ' ', 'g'), ';') as part
    cross join regexp_replace(substring(lower(part) from from_target), harmless_uses, '', 'g')
      as rest
    cross join regexp_split_to_array(rest, '[^[:alnum:]_]+') as found_words
    where strpos(lower(text), 'ctid') > 0  -- spares most statements the regular expressions
      and 'ctid' = any (found_words) and 'tableoid' <> all (found_words);

    if 'inbox_day' = any (words) and pg_get_partkeydef(tg_relid) = 'RANGE (inbox_day)' then
      is_wrong := (select count(distinct inbox_day) > 1 from old_rows);
    elsif words is not null then
      -- Rows of a single day can be the wrong ones too, if the right ones were deleted meanwhile.
      is_wrong := (
        select count(*) > 1 from pg_partition_tree(tg_relid) where pg_relation_size(relid) > 0
      );
    end if;
    if is_wrong then
      raise '% is partitioned, so a ctid alone addresses a row in each day', tg_relid::regclass
        using errcode = 'IX006', hint = format('Use the key, or write: where (tableoid, ctid) in '
          '(select tableoid, ctid from %s where ...)', tg_relid::regclass);
    end if;
    perform set_config('search_path', callers_path, true);
    return null;
  end;
end
$body$
