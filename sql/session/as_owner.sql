-- as_owner: runs a statement as a table's owner, in a temporary `security definer` function.
-- PostgreSQL refuses `set role` there, so the owner's code cannot regain inboxd's rights.
set local role to default;
do $body$ begin
  -- Recreate the function unless it is intact, because the owner's code may have altered it.
  if not exists (
    select from pg_proc
    where pronamespace = pg_my_temp_schema() and proname = {owner_name} and prosecdef
      and oid = to_regprocedure(format('pg_temp.%I(text, boolean)', {owner_name}))
      and pg_get_userbyid(proowner) = {owner_name}
  ) then
    create or replace function pg_temp.{owner}(statement text, is_query boolean, out result json)
    language plpgsql security definer as '
      begin
        if is_query then execute statement into result; else execute statement; end if;
        -- Deferred triggers and cursors would run at the commit, outside this function.
        set constraints all immediate;
        execute ''close all'';
      end';
    alter function pg_temp.{owner}(text, boolean) owner to {owner};
  end if;
end $body$;
set local role to {owner};
select pg_temp.{owner}({statement}::text, {is_query});
set search_path = pg_catalog, pg_temp
