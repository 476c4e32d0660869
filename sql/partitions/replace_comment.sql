-- replace_comment: replaces the comment on a table or a column. It fails if somebody has changed
-- the comment since inboxd read it.
do $body$ begin
  lock table only {table} in share update exclusive mode;
  if col_description({table_name}::regclass, coalesce((
    select attnum from pg_attribute where attrelid = {table_name}::regclass and attname = {column}
  ), 0)) is distinct from {old} then
    raise object_in_use using message = format('%s has changed meanwhile', {table_name}::regclass),
      hint = 'Another command or a maintenance run has changed it at the same time. Try again';
  end if;
  comment on {object} is {new};
end $body$
