-- check_guard: stops a printed script if the guard or the days have changed since.
do $body$ begin
  if not pg_try_advisory_xact_lock({run_lock}) then
    raise 'a run of inboxd is in progress';
  elsif obj_description({guard}::regprocedure, 'pg_proc') is distinct from {state} or exists (
    select to_regclass(name)::oid from unnest(array[{partitions}]::text[]) as name
    except
    select inhrelid from pg_inherits where inhparent = {inbox}::regclass and not inhdetachpending
  ) then
    raise '% has changed since the plan was made', {inbox}::regclass;
  end if;
end $body$
