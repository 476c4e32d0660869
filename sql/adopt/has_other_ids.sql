-- has_other_ids: whether a column has UUIDs that are not of version 7, or whose time is more than a
-- day ahead. A UUIDv7 begins with 48 bits of milliseconds, and its 13th digit is its version.
select exists (
  select 1 from (select replace({id}::text, '-', '') from {table} limit {rows}) as sample (digits)
  where substr(digits, 13, 1) <> '7'
    or ('x' || left(digits, 12))::bit(48)::bigint
      > extract(epoch from now() + interval '24 hours') * 1000
)
