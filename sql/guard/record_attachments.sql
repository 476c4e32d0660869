-- record_attachments: adds tables to the record of checked attachments, and removes from it those
-- that no longer exist. src/service/inbox/attachments.rs describes the record. The versions must
-- have the same form as in sql/catalog/tables.sql.
do $body$
declare
  inbox      constant oid  := {inbox}::regclass;
  old_record constant text := obj_description({function}::regprocedure, 'pg_proc');
begin
  execute format('comment on function %s is %L', {function}, {prefix} || json_build_object(
    'table_version', (
      select format('%s:%s', inbox, xmin) from pg_attribute
      where attrelid = inbox and attname = 'ctid'
    ),
    'attachments', array(
      with recursive tree (leaf, partition, attached_by) as (
        select inhrelid, inhrelid, xmin from pg_inherits where inhparent = inbox
        union all
        select inhrelid, partition, pg_inherits.xmin
        from tree join pg_inherits on inhparent = leaf
      )
      select version
      from tree
      left join pg_trigger as guard on tgrelid = leaf and tgname = 'inboxd_guard'
      cross join format('%s:%s/%s', leaf, attached_by, guard.xmin) as version
      where strpos(old_record, format('"%s"', version)) > 0
        or version = any (array[{checked}]::text[])
        or {is_added}
      order by leaf
    )
  )::text);
end
$body$
