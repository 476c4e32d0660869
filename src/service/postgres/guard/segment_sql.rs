//! The expressions in `sql/guard/filter.sql` that take a bucket apart into its segments, and put
//! the new one together. `inbox/filter.rs` describes the layout of a bucket, and
//! `filter_example.sql` shows a whole statement.
//!
//! `fingerprints` is the old bucket, and `ends` is the array that [`segment_ends`] makes of it.
//! The segment at position 0 lies between the offsets `ends[1]` and `ends[2]`, and so on. The
//! segment at position 0 of the new bucket is the column `segment_0`, and consists of `kept_0`,
//! `added_0` or both.

use crate::service::{
    inbox::{Day, Identifier, NextFilter},
    postgres::{Sql, ToSql, sql},
};

const BYTES_PER_END: i64 = 2;

/// The condition for the rows from the day `from`, or from the beginning, to before `until`.
pub(super) fn days_sql(from: Option<Day>, until: Day) -> Sql {
    match from {
        Some(from) => sql!("inbox_day >= {from} and inbox_day < {until}", from, until),
        None => sql!("inbox_day < {until}", until),
    }
}

/// Returns the elements of `ends` for a bucket with this many segments.
pub(super) fn segment_ends(segments: usize) -> Vec<Sql> {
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

/// Returns a column for each segment that the next filter keeps.
pub(super) fn kept_segments(next: &NextFilter) -> Vec<Sql> {
    let select = |(position, &old_position)| {
        sql!(
            "substring(fingerprints from {start} + 1 for {length}) as {kept}",
            start = start(old_position),
            length = length(old_position),
            kept = column("kept", position),
        )
    };
    next.kept.iter().enumerate().map(select).collect()
}

/// Returns the aggregates that merge each kept segment of several buckets.
pub(super) fn merged_segments(next: &NextFilter) -> Vec<Sql> {
    let merge = |kept: Sql| sql!("string_agg({kept}, '') as {kept}", kept);
    kept_columns(next).map(merge).collect()
}

/// Returns each merged segment without the copies that an earlier split has made. A fingerprint
/// that is in two segments stays in both: its key was delivered again, and outlives the older one.
pub(super) fn distinct_segments(next: &NextFilter) -> Vec<Sql> {
    let select = |kept: Sql| {
        sql!(
            "(select coalesce(string_agg(distinct substring({kept} from start for 4), ''), '')
              from generate_series(1, octet_length({kept}), 4) as start) as {kept}",
            kept
        )
    };
    kept_columns(next).map(select).collect()
}

/// Returns a column for each segment that gets messages, which are those since the day `from`.
pub(super) fn added_fingerprints(next: &NextFilter, from: Option<Day>) -> Vec<Sql> {
    let positions = (0..next.segments.len()).filter(|&position| is_added_to(next, position, from));
    let select = |position: usize| {
        let previous = next.segments[..position].last();
        sql!(
            "coalesce(string_agg(fingerprint, '') filter (where {within}), '') as {added}",
            within = days_sql(previous.map(|it| it.until), next.segments[position].until),
            added = column("added", position),
        )
    };
    positions.map(select).collect()
}

/// Returns a column for each segment of the new bucket.
pub(super) fn new_segments(next: &NextFilter, from: Option<Day>) -> Vec<Sql> {
    let select = |position| {
        let kept = (position < next.kept.len()).then(|| column("kept", position));
        let added = is_added_to(next, position, from).then(|| column("added", position));
        sql!(
            "{parts} as {segment}",
            parts = Sql::join(kept.into_iter().chain(added), " || "),
            segment = column("segment", position),
        )
    };
    (0..next.segments.len()).map(select).collect()
}

/// Returns the new bucket: its segments, and the end of each but the last.
pub(super) fn new_bucket(next: &NextFilter) -> Sql {
    let segments: Vec<Sql> = (0..next.segments.len())
        .map(|position| column("segment", position))
        .collect();
    let ends = (1..segments.len()).map(|count| {
        let lengths = segments[..count]
            .iter()
            .map(|segment| sql!("octet_length({segment})", segment));
        // Without `least`, an overfull bucket would cause an error instead of being left out.
        sql!(
            "int2send(least({end}, 32767)::int2)",
            end = Sql::join(lengths, " + ")
        )
    });
    Sql::join(segments.iter().cloned().chain(ends), " || ")
}

/// Whether a segment gets messages. The last one always does, even if its range of days is empty.
fn is_added_to(next: &NextFilter, position: usize, from: Option<Day>) -> bool {
    let is_last = position + 1 == next.segments.len();
    is_last || from.is_none_or(|from| next.segments[position].until > from)
}

fn kept_columns(next: &NextFilter) -> impl Iterator<Item = Sql> {
    (0..next.kept.len()).map(|position| column("kept", position))
}

fn column(prefix: &str, position: usize) -> Sql {
    Identifier(format!("{prefix}_{position}")).to_sql()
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

fn to_i64(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
