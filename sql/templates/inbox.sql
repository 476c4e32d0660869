-- inbox: the table that consumers insert into.
create table {inbox} (
    message_id   uuid         not null, -- the nil UUID is refused by the guard, and by partitions of message_id
    topic        varchar(255) not null,
    processed_at timestamptz  not null default clock_timestamp()
)
partition by range ({column})
