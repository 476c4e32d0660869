-- close_schema: revokes a former reader's usage of the partitions' schema. The usage stays if the
-- schema has an object that inboxd did not create, because the operator may have granted it for
-- that object. It also stays if the role may create objects there, or can still read a table there.
do $body$
declare
  reader constant oid := coalesce((select oid from pg_roles where rolname = {role_name}), 0);
  closed constant oid := (select oid from pg_namespace where nspname = {schema_name});
begin
  if not has_schema_privilege({role_name}, closed, 'create') and not exists (
    -- Objects of every kind depend on their schema. Indexes and row types belong to their table.
    select classid, objid from pg_depend
    where refclassid = 'pg_namespace'::regclass and refobjid = closed and deptype = 'n'
    except
    select classoid, objoid from pg_description
    where objsubid = 0 and description ~ 'Managed by inboxd'
    -- The function of keep_while and a kept table have no marker, so their names decide.
    except
    select tableoid, oid from pg_proc
    where pronamespace = closed and proname ~ '^keep_while_[0-9a-f]+$'
    except
    select pg_class.tableoid, pg_class.oid
    from pg_class
    cross join substring(relname from '^(.+)_(?:[0-9]+_[0-9]+_[0-9]+|adopted|held_[0-9]{8})$') as prefix
    join pg_proc on pronamespace = closed and proname = (prefix || '_note_change')::name
    where relnamespace = closed
  ) and not exists (
    select from pg_class
    where relnamespace = closed and relkind not in ('i', 'I', 'c') and (
      reader in (select grantee from aclexplode(relacl))
      or has_any_column_privilege({role_name}, oid, 'select')
        and coalesce(obj_description(oid, 'pg_class'), '') !~ 'Managed by inboxd'
    )
  ) then
    revoke usage on schema {schema} from {role};
  end if;
end $body$
