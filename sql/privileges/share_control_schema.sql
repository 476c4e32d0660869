-- share_control_schema: lets a role use the control schema, or one of its tables, unless it already
-- can.
do $body$ begin
  if not has_schema_privilege({role_name}, 'inboxd', 'usage') or exists (
    select from pg_class
    where relnamespace = 'inboxd'::regnamespace and relkind = 'r'
      and relname = coalesce({only_table}, relname)
      and not has_table_privilege({role_name}, oid, {last_privilege})
  ) then
    grant usage on schema inboxd to {role};
    grant {privileges} on {tables} to {role};
  end if;
end $body$
