//! Decides where a suspended partition continues, and tells the operator. No start is chosen that
//! could skip a record unnoticed, or repeat forgotten work.

use super::{cursor::Position, partition::Partition, settings::ResetPolicy, survey::Log};

/// What the member knows about a partition whose position librdkafka cannot deliver.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) position: Position,
    /// If the log has changed, then at this offset or earlier.
    pub(super) cut: i64,
    pub(super) may_retry: bool,
    pub(super) log: Log,
    pub(super) policy: ResetPolicy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// Seek the position again, so that Kafka can name a cut.
    Retry,
    SkipToOldest(i64),
    SkipToEnd(i64),
    /// The offset is no longer in the log, and `auto.offset.reset` allows no other.
    Refuse,
    /// Read the log from its beginning if it is young, and otherwise halt with this cut.
    StartOver(i64),
    /// The log has ended or changed at this offset, or earlier.
    HaltAt(i64),
}

/// The rules, in their order:
///
/// 1. If the log has lost its oldest records, `auto.offset.reset` decides.
/// 2. Kafka cannot verify a position without an epoch, so the log is treated as an unknown one.
/// 3. Only a later leader can have cut the log. If the leader's epoch is lower than ours, or if it
///    is ours and the log is too short, the broker has lost data, and the partition halts.
/// 4. Otherwise a seek is tried. If that keeps leading to a contradiction, the partition halts.
pub(super) fn decide(facts: &Facts) -> Decision {
    let Facts { position, log, .. } = *facts;
    if position.offset < log.oldest {
        return match facts.policy {
            ResetPolicy::Earliest => Decision::SkipToOldest(log.oldest),
            ResetPolicy::Latest => Decision::SkipToEnd(log.end),
            ResetPolicy::Error => Decision::Refuse,
        };
    }

    let cut = facts.cut.min(log.end);
    let Some(epoch) = position.epoch else {
        return Decision::StartOver(cut);
    };
    match log.leader_epoch {
        Some(leader) if leader < epoch.number => Decision::HaltAt(cut.min(epoch.since)),
        Some(leader) if leader == epoch.number && log.end < position.offset => {
            Decision::HaltAt(cut)
        }
        _ if facts.may_retry => Decision::Retry,
        _ => Decision::HaltAt(cut),
    }
}

pub(super) fn warn_of_rewind(partition: &Partition, start: i64) {
    tracing::warn!(
        "the log of {partition} was cut or replaced, as by an unclean leader election or a topic \
         that was created again. The consumer continues from offset {start}, and skips the records \
         that the inbox still remembers"
    );
}

/// Says why a partition has halted at the group's `offset`, and what to do.
pub(super) fn describe_halt(partition: &Partition, offset: i64, cut: i64) -> String {
    let Partition { topic, number } = partition;
    let reset = format!("--topic {topic}:{number} --reset-offsets --execute");
    let repeats = "repeats the work of all records that the inbox has forgotten";
    let (cause, choices) = if cut == 0 {
        let cause = "the whole log was replaced, as when a topic is created again with records \
            that are over a day old";
        let choices = format!(
            "`{reset} --to-offset 0` {repeats}. `{reset} --to-latest` skips all records that the \
             log has now"
        );
        (cause.to_owned(), choices)
    } else {
        let cause = format!(
            "the group's offset is {offset}, but the log has ended or changed at offset {cut} or \
             earlier"
        );
        // The group may not have finished the records before the cut.
        let start = cut.min(offset);
        let choices = format!(
            "`{reset} --to-offset {start}` skips any earlier records that are unprocessed, such as \
             those of a topic that was created again. `{reset} --to-earliest` {repeats}"
        );
        (cause, choices)
    };
    format!(
        "{partition} is halted, because any start could skip or repeat work: {cause}. Stop all \
         members, and run kafka-consumer-groups.sh for the group with one of two resets. {choices}"
    )
}

#[cfg(test)]
mod tests {
    use super::{super::cursor::Epoch, Decision::*, *};

    #[test]
    fn the_printed_reset_does_not_pass_the_unfinished_records_before_a_cut() {
        let (topic, number) = ("orders".to_owned(), 0);
        let halt = describe_halt(&Partition { topic, number }, 5, 900);
        assert!(halt.contains("--to-offset 5`"), "{halt}");
    }

    #[test]
    fn a_partition_continues_only_where_kafka_or_the_reset_policy_says() {
        type Change = fn(&mut Facts);
        #[rustfmt::skip]
        let cases: [(&str, Change, Decision); 10] = [
            ("a later leader", |_| {}, Retry),
            ("no seek helps", |it| it.may_retry = false, HaltAt(25)),
            ("no epoch", |it| it.position.epoch = None, StartOver(25)),
            ("no leader epoch", |it| it.log.leader_epoch = None, Retry),
            ("an earlier leader", |it| it.log.leader_epoch = Some(2), HaltAt(20)),
            ("our leader has less", |it| it.log.leader_epoch = Some(3), HaltAt(25)),
            ("our leader has all", |it| (it.log.leader_epoch, it.log.end) = (Some(3), 30), Retry),
            ("deleted", |it| it.log.oldest = 31, SkipToOldest(31)),
            ("latest", |it| (it.log.oldest, it.log.end, it.policy) = (31, 40, ResetPolicy::Latest),
                SkipToEnd(40)),
            ("error", |it| (it.log.oldest, it.policy) = (31, ResetPolicy::Error), Refuse),
        ];
        for (name, change, expected) in cases {
            let epoch = Some(Epoch {
                number: 3,
                since: 20,
                previous: 1,
            });
            let mut facts = Facts {
                position: Position { offset: 30, epoch },
                cut: 30,
                may_retry: true,
                log: Log {
                    oldest: 0,
                    end: 25,
                    leader_epoch: Some(4),
                },
                policy: ResetPolicy::Earliest,
            };
            change(&mut facts);
            assert_eq!(decide(&facts), expected, "{name}");
        }
    }
}
