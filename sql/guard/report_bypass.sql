-- report_bypass: records that rows have come past the guard. The value makes the guard search all
-- days at once. The comment outlasts the end of a restore, which sets the sequence again.
perform pg_catalog.setval({sequence_name}, {bypassed});
comment on sequence {sequence} is {marker}
