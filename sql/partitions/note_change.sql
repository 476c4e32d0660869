-- note_change: the trigger function that marks a truncated partition, an edited filter table or
-- emptied saved rows as damaged, in the table's comment. The catalog alone cannot tell `truncate`
-- from `vacuum full`.
create or replace function {function}() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp as $body$
declare
  marker constant text := obj_description(tg_relid, 'pg_class');
  state  constant text := coalesce(substring(marker from '^Managed by inboxd: ([{].*)$'), '{}');
  has_rows boolean;
begin
  -- A subscriber may be read-only by default. A write here would then fail and stop replication.
  if current_setting('transaction_read_only') = 'on' then
    return null;
  end if;
  execute format('select exists (select from %s)', tg_relid::regclass) into has_rows;
  if (has_rows or tg_op <> 'TRUNCATE') and starts_with(marker, 'Managed by inboxd') then
    execute format('comment on table %s is %L', tg_relid::regclass,
      'Managed by inboxd: ' || (state::jsonb || '{"is_damaged": true}')::text);
  end if;
  return null;
end
$body$
