//! The rule for how much of `shared_buffers` an inbox needs: today's index and the filter. With
//! less, inserts begin to read pages. docs/benchmarks.md checks the rule against the benchmark.

/// The width of a UUID, which is assumed for a column without statistics.
pub(super) const UUID_BYTES: i64 = 16;

/// A fingerprint has 4 bytes. The rest is for the buckets and their index, and for the messages
/// that have expired but are still in the filter.
pub(super) const FILTER_BYTES_PER_MESSAGE: i64 = 7;

/// The messages of an inbox.
#[derive(Debug, Clone, Copy)]
pub(super) struct Volume {
    pub(super) per_day: i64,
    pub(super) retention_days: i64,
    pub(super) key_bytes: i64,
}

impl Volume {
    pub(super) fn retained_messages(self) -> i64 {
        self.per_day.saturating_mul(self.retention_days)
    }

    /// The memory that inserts into an inbox use: today's index and the filter.
    pub(super) fn inbox_bytes(self) -> i64 {
        let index = self.per_day.saturating_mul(self.index_bytes_per_message());
        let filter = self
            .retained_messages()
            .saturating_mul(FILTER_BYTES_PER_MESSAGE);
        index.saturating_add(filter)
    }

    /// The memory that inserts into an ordinary table use: the index of all its rows.
    pub(super) fn ordinary_index_bytes(self) -> i64 {
        self.retained_messages()
            .saturating_mul(self.index_bytes_per_message())
    }

    /// An entry has the key, a header, a pointer and padding. Random keys leave a third of each
    /// page empty. For a UUID that makes 50 bytes.
    fn index_bytes_per_message(self) -> i64 {
        const OVERHEAD_BYTES: i64 = 26;
        OVERHEAD_BYTES + self.key_bytes * 3 / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_follows_from_the_rate_the_retention_and_the_key() {
        for (per_day, retention_days, key_bytes, expected_megabytes) in [
            (3_000_000, 7, UUID_BYTES, 297),
            (50_000_000, 7, UUID_BYTES, 4_950),
            (3_000_000, 70, UUID_BYTES, 1_620),
            (1_000_000, 7, 36, 129),
        ] {
            let volume = Volume {
                per_day,
                retention_days,
                key_bytes,
            };
            assert_eq!(volume.inbox_bytes(), expected_megabytes * 1_000_000);
        }
    }
}
