-- daily: creates today and tomorrow for an inbox by hand, and drops the expired days. It blocks no
-- insert. Run it with `psql -v retention=7 -f daily.sql`.
\set ON_ERROR_STOP on

-- A day that will be dropped gains nothing from the vacuum after inserts.
select format(
  'create table %1$I (like inbox including all) with (autovacuum_vacuum_insert_threshold = -1);
   alter table inbox attach partition %1$I for values from (%2$L) to (%3$L)',
  name, day, day + 1)
from unnest(array[current_date, current_date + 1]) as day,
  to_char(day, '"inbox_"YYYY_MM_DD') as name
where to_regclass(name) is null
\gexec

select
  format('alter table inbox detach partition %I concurrently', relname),
  format('drop table %I', relname)
from pg_inherits
join pg_class on pg_class.oid = inhrelid
where inhparent = 'inbox'::regclass
  and relname < to_char(current_date - :retention, '"inbox_"YYYY_MM_DD')
\gexec
