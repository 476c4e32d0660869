-- Each form of `alter table` that rewrites rows. Older snapshots then see an empty table.

alter table inbox add seq bigserial

alter table inbox add token uuid not null default gen_random_uuid()

alter table inbox add length int generated always as (length(topic)) stored

alter table inbox add number bigint generated always as identity
-- refused: cannot recursively add identity column
-- refused only by: 14, 15, 16

create domain positive as int check (value > 0); alter table inbox add tries positive default 1

alter table inbox alter topic type varchar(100)

alter table inbox alter topic type text using upper(topic)

alter table inbox alter processed_at type date

alter table inbox alter message_id type uuid using message_id::text::uuid
-- refused: used in a trigger definition

alter table inbox set unlogged; alter table inbox set logged
-- refused: not supported for partitioned tables
-- refused only by: 18, 19

alter table {partition} set unlogged; alter table {partition} set logged

$ psql "$DB" -v ON_ERROR_STOP=1 -c "set allow_in_place_tablespaces = on" \
    -c "create tablespace fast_$$ location ''" -c "alter table {partition} set tablespace fast_$$"

$ psql "$DB" -v ON_ERROR_STOP=1 \
    -c "create access method other type table handler heap_tableam_handler" \
    -c "alter table {partition} set access method other"
-- needs version: 15
