-- keep_key: refuses an update of the key, which would escape the guard.
create or replace function {function}() returns trigger language plpgsql as $body$
begin
  raise 'the key of a message cannot be updated'
    using errcode = 'IX003', hint = 'Delete the row, and insert it with the new key.';
end
$body$
