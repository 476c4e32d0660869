-- report_bypass: records that rows have bypassed the guard. The special sequence value makes the
-- guard search all partitions from now on. The comment records the same fact, because a restore
-- overwrites the sequence's value when it finishes.
begin
  -- Without this lock, step 3 of guard.sql could overwrite the value. As there, undoing the block
  -- releases the lock.
  perform pg_catalog.pg_advisory_xact_lock(
    {sequence_locks}, {sequence_name}::pg_catalog.regclass::pg_catalog.oid::integer);
  perform pg_catalog.setval({sequence_name}, {bypassed});
  raise sqlstate 'IX000';
exception when sqlstate 'IX000' then
end;
comment on sequence {sequence} is {marker}
