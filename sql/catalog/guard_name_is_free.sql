-- guard_name_is_free: whether a guard may take these names. What a dropped trigger has left behind
-- is used again, but nothing of another role or of another inbox.
select
  not exists (
    select from pg_proc
    where oid = to_regprocedure({function} || '()') and (
      pg_get_userbyid(proowner) <> current_user
      or not prosecdef
      or exists (
        select from pg_trigger
        where tgfoid = pg_proc.oid and tgparentid = 0 and tgrelid <> {inbox}::regclass
      )
    )
  )
  and not exists (
    select from pg_class
    where oid = to_regclass({sequence}) and (
      pg_get_userbyid(relowner) <> current_user or to_regprocedure({function} || '()') is null
    )
  )
