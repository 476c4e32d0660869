-- share_control_schema: lets a role use the tables of the control schema, unless it already can.
do $body$ begin
  if exists (
    select from pg_class
    where relnamespace = 'inboxd'::regnamespace and relkind = 'r'
      and not has_table_privilege({role_name}, oid, {last_privilege})
  ) then
    grant {privileges} on all tables in schema inboxd to {role};
  end if;
end $body$
