-- wraparound: how fast the server uses transaction ids, measured since its last checkpoint. It
-- returns no row if that began less than a minute ago. Only `adopt` uses it. An inbox has a
-- history of runs, which gives a steadier rate: see `Store::wraparound`.
select
  current_setting('autovacuum_freeze_max_age')::bigint as max_age,
  (age(split_part(next_xid, ':', 2)::xid) * 86400.0 / seconds)::bigint as transactions_per_day,
  seconds::bigint as measured_seconds
from pg_control_checkpoint(), extract(epoch from now() - checkpoint_time) as seconds
where seconds >= 60
