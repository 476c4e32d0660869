-- test_disk: fails if a tablespace has no free space. A test insert cannot show that, because its
-- row may still fit into a page when other inserts need a new one. This statement makes the server
-- write a temporary file of 256 kB, which needs no lock and leaves nothing behind.
do $body$ begin
  set local temp_tablespaces = {tablespace};
  set local work_mem = '64kB';
  perform from unnest(array_fill(repeat('x', 1024), array[256]));
exception
  -- The role may not use the tablespace, or has a lower temp_file_limit. Neither affects inserts.
  when insufficient_privilege or configuration_limit_exceeded then
end $body$
