-- share_control_schema: lets a role use the control schema, unless it already can.
do $body$ begin
  if not has_schema_privilege({role_name}, 'inboxd', 'usage') or exists (
    select from pg_class
    where relnamespace = 'inboxd'::regnamespace and relkind = 'r'
      and not has_table_privilege({role_name}, oid, {last_privilege})
  ) then
    grant usage on schema inboxd to {role};
    grant {privileges} on all tables in schema inboxd to {role};
  end if;
end $body$
