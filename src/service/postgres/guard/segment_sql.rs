//! The expressions in `sql/guard/filter.sql` that take a bucket apart into its segments, and put
//! the kept ones together again. `inbox/filter.rs` describes the layout of a bucket.
//!
//! `fingerprints` is the old bucket, and `ends` is the array that [`read_ends`] makes of it. The
//! segment at position 0 lies between the offsets `ends[1]` and `ends[2]`, and so on.

use crate::service::{
    inbox::NextFilter,
    postgres::{Sql, sql},
};

const BYTES_PER_END: i64 = 2;

/// Returns the elements of `ends` for a bucket with this many segments.
pub(super) fn read_ends(segments: usize) -> Vec<Sql> {
    let stored_ends = to_i64(segments) - 1;
    let offset_from_back = |ends: i64| {
        let bytes = ends * BYTES_PER_END;
        sql!("octet_length(fingerprints) - {bytes}", bytes)
    };

    let mut ends = vec![sql!("0")];
    for remaining in (1..=stored_ends).rev() {
        ends.push(sql!(
            "get_byte(fingerprints, {offset}) * 256 + get_byte(fingerprints, {offset} + 1)",
            offset = offset_from_back(remaining)
        ));
    }
    // The last segment ends where the stored ends begin.
    ends.push(offset_from_back(stored_ends));
    ends
}

/// Returns the fingerprints of the segments that the next filter keeps.
pub(super) fn kept_fingerprints(next: &NextFilter) -> Sql {
    concatenate(next.kept.iter().map(|&position| {
        sql!(
            "substring(fingerprints from {start} + 1 for {length})",
            start = start(position),
            length = length(position),
        )
    }))
}

/// Returns the ends that the new bucket stores: one for each of its segments but the last.
pub(super) fn new_ends(next: &NextFilter) -> Sql {
    concatenate((1..next.segments.len()).map(|count| {
        let lengths = next.kept[..count].iter().copied().map(length);
        sql!("int2send(({end})::int2)", end = Sql::join(lengths, " + "))
    }))
}

fn start(position: usize) -> Sql {
    sql!("ends[{index}]", index = to_i64(position) + 1)
}

fn length(position: usize) -> Sql {
    sql!(
        "({end} - {start})",
        end = start(position + 1),
        start = start(position)
    )
}

fn concatenate(parts: impl Iterator<Item = Sql>) -> Sql {
    Sql::join([sql!("''::bytea")].into_iter().chain(parts), " || ")
}

fn to_i64(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
