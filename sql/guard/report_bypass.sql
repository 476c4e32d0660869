-- report_bypass: records that rows have bypassed the guard. The special sequence value makes the
-- guard search all partitions from now on. The comment records the same fact, because a restore
-- overwrites the sequence's value when it finishes.
perform pg_catalog.setval({sequence_name}, {bypassed});
comment on sequence {sequence} is {marker}
