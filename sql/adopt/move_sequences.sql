-- move_sequences: gives the serial and identity columns of one table to another in the same schema.
-- Each sequence keeps its name, its options and its value.
do $body$
declare
  owned record;
  position record;
  other text;
begin
  for owned in
    select objid::regclass::text as name, attname, attidentity, pg_sequence.*
    from pg_depend
    join pg_sequence on seqrelid = objid
    join pg_attribute on attrelid = refobjid and attnum = refobjsubid
    where classid = 'pg_class'::regclass and refclassid = classid and refobjid = {from}::regclass
  loop
    if owned.attidentity = '' then
      execute format('alter sequence %s owned by %s.%I', owned.name, {to}, owned.attname);
      continue;
    end if;
    execute format('select last_value, is_called from %s', owned.name) into position;
    execute format('alter table %s alter %I drop identity', {from}, owned.attname);
    execute format(
      'alter table %s alter %I add generated %s as identity '
      '(sequence name %s start %s increment %s minvalue %s maxvalue %s cache %s %s cycle)',
      {to}, owned.attname, case owned.attidentity when 'a' then 'always' else 'by default' end,
      owned.name, owned.seqstart, owned.seqincrement, owned.seqmin, owned.seqmax, owned.seqcache,
      case when not owned.seqcycle then 'no' end
    );
    perform setval(owned.name, position.last_value, position.is_called);
    -- Default privileges have applied to the new sequence.
    for other in
      select distinct coalesce(nullif(grantee, 0)::regrole::text, 'public')
      from pg_class, aclexplode(relacl) where oid = owned.name::regclass and grantee <> relowner
    loop
      execute format('revoke all on %s from %s', owned.name, other);
    end loop;
  end loop;
end
$body$
