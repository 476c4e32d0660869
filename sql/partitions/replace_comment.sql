-- replace_comment: replaces the comment on a table or a column. It fails if somebody has made
-- another change to the comment since inboxd read it.
do $body$
declare
  present text;
begin
  lock table only {table} in share update exclusive mode;
  present := col_description({table_name}::regclass, coalesce((
    select attnum from pg_attribute where attrelid = {table_name}::regclass and attname = {column}
  ), 0));
  if present is distinct from {old} and present is distinct from {new} then
    raise object_in_use using message = format('%s has changed meanwhile', {table_name}::regclass),
      hint = 'Another command or a maintenance run has changed it at the same time. Try again';
  end if;
  comment on {object} is {new};
end $body$
