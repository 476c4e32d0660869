-- take_names: fails if another table uses the names that an inbox needs for its objects. The lock
-- makes any other such check wait until this transaction has created them.
{inputs}
select pg_advisory_xact_lock({lock});
do $body$
declare
  other constant text := (
{names_in_use}
  );
begin
  if other is not null then
    raise object_in_use using hint = 'Repeat the command',
      message = format('%s has just taken names that %s needs for its objects', other, {inbox});
  end if;
end
$body$
