-- let_consumers_register: lets every role call inboxd.register_consumer again, for example after a
-- restore without privileges. The function itself checks that its caller may insert into the inbox.
do $body$
declare
  register regprocedure := to_regprocedure('inboxd.register_consumer(regclass, text)');
begin
  if not has_schema_privilege('public', 'inboxd', 'usage') then
    grant usage on schema inboxd to public;
  end if;
  if not has_function_privilege('public', register, 'execute') then
    grant execute on function inboxd.register_consumer(regclass, text) to public;
  end if;
end $body$
