-- wait_for_users: waits in a printed script for the transactions that use an inbox now.
do $body$
declare
  awaited text[];
begin
  loop
    select array_agg(id) into awaited
    from ({users}) as users
    where is_active and (awaited is null or id = any (awaited));
    exit when awaited is null;
    perform pg_sleep(0.05), pg_stat_clear_snapshot();
  end loop;
end
$body$
