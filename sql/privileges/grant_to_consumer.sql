-- grant_to_consumer: lets a role insert into an inbox. It grants only what is missing. The inbox's
-- owner may lack the right to grant on the schema, and any DDL, even a redundant grant, breaks a
-- managed blue/green deployment.
do $body$ declare used regclass; begin
  for used in
    select distinct seqrelid from pg_attrdef
    join pg_depend on classid = 'pg_attrdef'::regclass and objid = pg_attrdef.oid
    join pg_sequence on refclassid = 'pg_class'::regclass and seqrelid = refobjid
    where adrelid = {inbox_name}::regclass
  loop
    if not has_sequence_privilege({role_name}, used, 'usage, update') then
      execute format('grant usage on sequence %s to %I', used, {role_name});
    end if;
  end loop;
  if not has_table_privilege({role_name}, {inbox_name}, 'insert')
     or not has_table_privilege({role_name}, {inbox_name}, 'select')
  then
    grant insert, select on {inbox} to {role};
  end if;
  if not has_schema_privilege({role_name}, {schema_name}, 'usage') then
    grant usage on schema {schema} to {role};
  end if;
end $body$
