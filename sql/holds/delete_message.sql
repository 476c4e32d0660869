-- delete_message: deletes a message while holding the guard's lock on its key, if there is a guard.
-- It fails unless it deletes all rows that were found: a transaction may have that lock, or a
-- redelivery may have moved a row into a held partition.
do $body$
#variable_conflict use_column
<<attempt>> declare
  has_lock constant boolean := pg_try_advisory_xact_lock({lock_id}) is not false;
  deleted  bigint;
begin
  delete from {inbox} as stored
  where attempt.has_lock and {matches} and true <> all (array[{is_held}]::boolean[]);
  get diagnostics deleted = row_count;
  if deleted <> {rows} then
    raise object_in_use using message = 'the message is locked, or has changed meanwhile';
  end if;
end $body$
