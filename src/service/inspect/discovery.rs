//! Finds the inboxes of a database, and the policy that is stored for each.

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{
    archives::{inbox_with_same_functions, is_archive},
    check_layout, consumer_access, defects, partitions,
    remembered::Remembered,
};
use crate::service::inbox::{
    Bound, Day, Defect, Doubled, Inbox, Parent, Partition, PartitionRow, Policy, Publication,
    QualifiedName, Range, Relation, Safeguards, Scope, Stage, StoredPolicy, marker,
};

/// The catalog facts about all tables that are inboxes, or are expected to be.
#[derive(Debug, Clone, Default)]
pub(crate) struct Candidates {
    pub(crate) tables: Vec<Parent>,
    /// Detached partitions: standalone tables that have inboxd's comment or its truncate trigger.
    pub(crate) detached: Vec<Relation>,
    pub(crate) publications: Vec<Publication>,
    /// The tables whose facts could not be parsed.
    pub(crate) unreadable: Vec<UnusableTable>,
}

impl Candidates {
    /// Returns the inboxes that have come from a dump since a run last recorded their partitions.
    pub(crate) fn tables_from_dump(&self, remembered: &Remembered) -> Vec<&Parent> {
        let is_from_dump = |table: &&Parent| {
            let id = choose_policy(table, remembered).id;
            let rows = remembered.partitions.get(&id);
            rows.is_some_and(|rows| partitions::have_new_oids(table, rows))
        };
        self.tables.iter().filter(is_from_dump).collect()
    }
}

/// The result of [`discover`].
#[derive(Debug, Default)]
pub(crate) struct Discovered {
    /// Sorted by name.
    pub(crate) inboxes: Vec<Inbox>,
    pub(crate) unusable_tables: Vec<UnusableTable>,
}

impl Discovered {
    fn has_table(&self, name: &QualifiedName) -> bool {
        self.inboxes.iter().any(|inbox| inbox.name() == name)
            || self.unusable_tables.iter().any(|table| table.name == *name)
    }

    /// Reports each expected table as unusable, unless it is already listed.
    fn add_missing_tables<'a>(&mut self, expected: impl Iterator<Item = &'a QualifiedName>) {
        for name in expected {
            if !self.has_table(name) {
                self.unusable_tables
                    .push(UnusableTable::new(name.clone(), Defect::NoTable));
            }
        }
    }

    fn add_former_policies(&mut self, copies: &[StoredPolicy]) {
        for table in &mut self.unusable_tables {
            let copy = copies.iter().find(|copy| copy.table == table.name);
            table.former_policy = copy.map(|copy| copy.policy.clone());
        }
    }

    fn has_id(&self, id: Uuid) -> bool {
        self.inboxes.iter().any(|inbox| inbox.stored.id == id)
    }
}

/// A table that is expected to be an inbox, but is missing or unsuitable. inboxd leaves it alone.
#[derive(Debug, Clone)]
pub(crate) struct UnusableTable {
    pub(crate) name: QualifiedName,
    pub(crate) defect: Defect,
    /// The copy in the schema `inboxd` of the policy that an inbox with this name last had.
    pub(crate) former_policy: Option<Policy>,
}

impl UnusableTable {
    pub(crate) fn new(name: QualifiedName, defect: Defect) -> Self {
        Self {
            name,
            defect,
            former_policy: None,
        }
    }
}

/// Decides which tables are inboxes, by these rules. `named` has the tables that the operator has
/// named. The settings in `scope` only decide which partitions count as expired.
///
/// 1. A table is an inbox if `init` or `adopt` has marked it, even if nobody has named it.
/// 2. Any role can mark a table of its own. So the table must also be known by name, or its owner
///    must be allowed to write to the schema `inboxd`.
/// 3. An archive is not an inbox, and neither is a table that uses the functions of another. See
///    `archives.rs`.
/// 4. A table that the operator or the schema `inboxd` names, and that is not an inbox, is
///    unusable. So is a table that has taken over the name of a renamed inbox, and a table whose
///    facts cannot be read.
pub(crate) fn discover(
    candidates: Candidates,
    mut remembered: Remembered,
    named: &[QualifiedName],
    scope: &Scope,
    now: DateTime<Utc>,
) -> Discovered {
    let Candidates {
        mut tables,
        detached,
        unreadable,
        ..
    } = candidates;
    // The first table with an id keeps it, so an original must come before its copies.
    tables.sort_by_cached_key(|table| (table.partition_relations.is_empty(), Claim::of(table)));
    let ordinary_tables: Vec<QualifiedName> = tables
        .iter()
        .filter(|table| table.partition_by().is_none())
        .map(|table| table.name.clone())
        .collect();

    let copies = remembered.inboxes.clone();
    let mut found = Discovered::default();
    tables.retain(|it| is_known(it, &remembered, named) || it.owner_may_use_control_schema);
    found.unusable_tables = remove_archives_and_copies(&mut tables, &remembered, named, now);
    tables.retain(|it| is_known(it, &remembered, named) || it.is_managed());
    for table in tables {
        let name = table.name.clone();
        let mut stored = choose_policy(&table, &remembered);
        // An empty copy under a renamed inbox's old name has a policy that looks like its own.
        if found.has_id(stored.id) && table.partition_relations.is_empty() {
            let defect = Defect::NotManaged;
            found.unusable_tables.push(UnusableTable::new(name, defect));
            continue;
        }
        // A copied table needs an id of its own. A replaced table gets one too, so that its old
        // name stays unmatched and is reported by rule 4.
        if is_replaced(&table, &ordinary_tables) || found.has_id(stored.id) {
            stored.id = Uuid::new_v4();
        }
        let is_recorded = remembered.inboxes.iter().any(|copy| copy.id == stored.id);
        // The policies that are left after the loop belong to inboxes whose table is missing.
        remembered.inboxes.retain(|copy| copy.id != stored.id);
        let rows = remembered.partitions.remove(&stored.id).unwrap_or_default();
        let doubled = remembered.doubled.remove(&stored.id).unwrap_or_default();
        let configured = Safeguards::of_settings(&scope.settings_for(&name));
        match assemble_inbox(table, stored, configured, &detached, rows, is_recorded, now) {
            Ok(inbox) => found.inboxes.push(Inbox { doubled, ..inbox }),
            Err(defect) => found.unusable_tables.push(UnusableTable::new(name, defect)),
        }
    }

    found.unusable_tables.extend(unreadable);
    let unmatched = remembered.inboxes.iter().map(|copy| &copy.table);
    found.add_missing_tables(named.iter().chain(unmatched));
    found.add_former_policies(&copies);
    found.inboxes.sort_by(|a, b| a.name().cmp(b.name()));
    found
}

/// Whether the operator or an earlier run has named the table.
fn is_known(table: &Parent, remembered: &Remembered, named: &[QualifiedName]) -> bool {
    named.contains(&table.name) || remembered.copy_of_policy(&table.name).is_some()
}

/// Applies rule 3 of [`discover`], and returns those of the removed tables that rule 4 reports.
fn remove_archives_and_copies(
    tables: &mut Vec<Parent>,
    remembered: &Remembered,
    named: &[QualifiedName],
    now: DateTime<Utc>,
) -> Vec<UnusableTable> {
    let mut removed = Vec::new();
    let mut reported = Vec::new();
    for table in tables.iter() {
        let inbox = inbox_with_same_functions(table, tables, remembered, now);
        if inbox.is_some() || (table.is_managed() && is_archive(table, remembered, now)) {
            removed.push(table.oid);
            // The record follows a rename, but consumers may continue to use the first name.
            let has_first_name = inbox
                .and_then(|inbox| Some(inbox.name.sibling(&inbox.object_prefix()?.name)))
                .is_some_and(|first_name| first_name == table.name);
            if (has_first_name && table.is_managed()) || is_known(table, remembered, named) {
                reported.push(UnusableTable::new(table.name.clone(), Defect::NotManaged));
            }
        }
    }
    tables.retain(|table| !removed.contains(&table.oid));
    reported
}

/// How well a table's comment supports its claim to an inbox id, the best first. A copied table has
/// the same id in its comment as the original, which must keep that id.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Original,
    RenamedOrCopied,
    NoPolicy,
}

impl Claim {
    fn of(table: &Parent) -> Self {
        match table.stored_policy() {
            Some(stored) if stored.table == table.name => Self::Original,
            Some(_) => Self::RenamedOrCopied,
            None => Self::NoPolicy,
        }
    }
}

/// Whether the table was renamed, and an ordinary table has taken over its old name.
fn is_replaced(table: &Parent, ordinary_tables: &[QualifiedName]) -> bool {
    table
        .stored_policy()
        .is_some_and(|old| old.table != table.name && ordinary_tables.contains(&old.table))
}

/// Reads the policy from the column comment. If there is none, it uses the copy in the schema
/// `inboxd`. If the comment is unreadable or there is no copy, nothing expires.
fn choose_policy(table: &Parent, remembered: &Remembered) -> StoredPolicy {
    let name = table.name.clone();
    if let Some(stored) = table.stored_policy() {
        return StoredPolicy {
            table: name,
            ..stored
        };
    }

    let copy = remembered.copy_of_policy(&name);
    if table.has_unreadable_policy() {
        // Do not use the copy: it may be outdated, and drop partitions that the policy would keep.
        // Such a comment is never overwritten, so the id must be the same in every run.
        let id = match copy {
            Some(copy) => copy.id,
            None => Uuid::new_v5(&Uuid::nil(), name.to_string().as_bytes()),
        };
        return StoredPolicy::new(id, name, Policy::unknown());
    }
    match copy {
        Some(copy) => without_new_access(copy.clone(), table),
        None => StoredPolicy::new(Uuid::new_v4(), name, Policy::unknown()),
    }
}

/// Returns the copy of a policy with only those consumer roles that can use the inbox already.
/// Other roles can edit the copy, and must not gain access through it.
fn without_new_access(mut copy: StoredPolicy, table: &Parent) -> StoredPolicy {
    // A backup role reads but cannot insert, so this leaves the roles that can do both.
    let consumers = &table.readers() - &table.backup_roles();
    copy.policy
        .consumer_roles
        .retain(|role| consumers.contains(role));
    // The logins are not trusted either. `assemble_inbox` chooses them again.
    copy.logins.clear();
    copy
}

/// Combines the facts about a table with its policy, and with the partitions that earlier runs have
/// seen. `is_recorded` says whether the schema `inboxd` knows the inbox.
fn assemble_inbox(
    table: Parent,
    mut stored: StoredPolicy,
    configured: Safeguards,
    detached: &[Relation],
    rows: Vec<PartitionRow>,
    is_recorded: bool,
    now: DateTime<Utc>,
) -> Result<Inbox, Defect> {
    let any_partitioning = None;
    let key = check_layout(&table, any_partitioning)?;
    if !table.is_managed() {
        return Err(Defect::NotManaged);
    }

    // The policy is new or was lost, so the unique indexes that exist now are accepted.
    if stored.key.is_empty() {
        stored.other_keys = key.count_other_keys(&table);
    }
    stored.version = marker::VERSION;
    stored.key = key.names();
    stored.logins = consumer_access::choose_logins(&table, &stored);

    let abandoned_partitions = detached
        .iter()
        .filter(|partition| partition.marker().is_none())
        .map(|partition| partition.name.clone())
        .collect();
    let mut inbox = Inbox {
        is_from_dump: partitions::have_new_oids(&table, &rows),
        partitions: partitions::list(&table, detached, rows),
        abandoned_partitions,
        configured,
        lock_timeout: None,
        doubled: Doubled::default(),
        has_failed_test: false,
        guard: table.guard_state(),
        defects: defects::find(&table, &key, &stored),
        // `check_layout` has made sure that the table is partitioned in one of the two ways.
        partition_by: table.partition_by().unwrap_or_default(),
        parent: table,
        key,
        stored,
    };
    inbox
        .partitions
        .extend(unrecorded_losses(&inbox, is_recorded, now));
    inbox.partitions.sort_by_key(|partition| partition.range);
    // This comes first, because a loss is harmless only once its retention has ended.
    inbox.set_retention_starts();
    forget_harmless_losses(&mut inbox, now);
    Ok(inbox)
}

/// Stands in for the partitions that have vanished together with their records, as when our schemas
/// were dropped, or a dump of the parent alone was restored. These count as lost:
///
/// 1. Everything up to today, if the inbox has no partition.
/// 2. In a UUIDv7 inbox, the gaps between its partitions, which a run would fill with empty ones.
/// 3. There, also the time after its last partition, if our functions have vanished too.
///
/// The adoption of a UUIDv7 table can leave each of these states to the first run. But it records
/// the inbox, so the rules do not apply to a recorded UUIDv7 inbox.
fn unrecorded_losses(inbox: &Inbox, is_recorded: bool, now: DateTime<Utc>) -> Vec<Partition> {
    let table = &inbox.parent;
    let end_of_today = Bound::At(Day::containing(now).end());
    let is_empty = inbox.partitions.is_empty() && table.partition_relations.is_empty();

    let mut gaps = Vec::new();
    if is_empty && (table.is_guarded() || !is_recorded) {
        gaps.push((Bound::Min, end_of_today));
    } else if !table.is_guarded() && !is_recorded {
        let end_of = |partition: &Partition| partition.range.to.max(inbox.stored.removed_until);
        for pair in inbox.partitions.windows(2) {
            gaps.push((end_of(&pair[0]), pair[1].range.from.min(end_of_today)));
        }
        let lacks_functions = table.takes_triggers() && table.objects.is_none();
        if lacks_functions && let Some(last) = inbox.partitions.last() {
            gaps.push((end_of(last), end_of_today));
        }
    }
    gaps.into_iter()
        .filter(|(from, to)| from < to)
        .map(|(from, to)| Partition::unrecorded(&inbox.object_names(), Range { from, to }))
        .collect()
}

/// Forgets each dropped or abandoned partition, unless it held messages that have not expired yet.
fn forget_harmless_losses(inbox: &mut Inbox, now: DateTime<Utc>) {
    for partition in std::mem::take(&mut inbox.partitions) {
        let is_missing = partition.stage == Stage::Gone || partition.is_detached_and_unmarked();
        if !is_missing || inbox.is_lost(&partition, now) {
            inbox.partitions.push(partition);
        } else if !inbox.parent.is_guarded() && partition.range.ends_by(now) {
            // A longer retention must not bring it back, because its duplicates would pass.
            inbox.stored.removed_until = inbox.stored.removed_until.max(partition.range.to);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;
    use crate::service::fixtures::*;

    /// The inboxes, and then the unusable tables with their defects.
    fn summary(found: &Discovered) -> String {
        let inboxes = found.inboxes.iter().map(|inbox| inbox.name().name.clone());
        let unusable = found
            .unusable_tables
            .iter()
            .map(|table| format!("{} {:?}", table.name.name, table.defect));
        brief(inboxes.chain(unusable))
    }

    fn unmark(facts: &mut Facts) {
        facts.table.policy_comment = None;
        for partition in &mut facts.table.partition_relations {
            partition.comment = None;
        }
    }

    fn edit_policy(facts: &mut Facts, from: &str, to: &str) {
        let comment = facts.table.policy_comment.as_mut().unwrap();
        assert!(comment.contains(from), "{comment}");
        *comment = comment.replace(from, to);
    }

    #[test]
    fn a_table_is_an_inbox_if_it_is_marked_and_either_known_or_trusted() {
        cases! {
            given facts = Facts::guarded();
            check summary(&facts.discover());

            unchanged() => "inbox";
            facts.copy = None => "inbox";
            facts.table.owner_may_use_control_schema = false => "inbox";
            { facts.copy = None; facts.table.owner_may_use_control_schema = false } => "";
            facts.table.policy_comment = None => "inbox";
            facts.table.partition_relations.clear() => "inbox";
            unmark(&mut facts) => "inbox NotManaged";
            { unmark(&mut facts); facts.copy = None } => "";
            facts.table.range_column = None => "inbox OtherPartitionKey(InboxDay)";
            facts.table.name = name("renamed") => "renamed";
            // A table that is like the inbox has its comment, but none of its partitions.
            { facts.table.name = name("alike"); facts.table.partition_relations.clear() }
                => "inbox NoTable";
        }
    }

    #[test]
    fn a_table_that_the_operator_names_must_exist() {
        let found = Facts::guarded().discover_beside(Vec::new(), &[name("inbox"), name("typo")]);
        assert_eq!(summary(&found), "inbox, typo NoTable");
    }

    /// A table with the policy, the triggers and the functions of the inbox, which has taken the
    /// partitions of these days from it.
    fn copy_with_days(facts: &mut Facts, table: &str, days: RangeInclusive<u32>) -> Parent {
        let mut copy = Parent {
            oid: 2,
            name: name(table),
            partition_relations: Vec::new(),
            ..facts.table.clone()
        };
        for day in days {
            copy.partition_relations.push(facts.partition(day).clone());
            facts.drop_partition(day);
        }
        copy
    }

    const NO_DAYS: RangeInclusive<u32> = RangeInclusive::new(1, 0);

    #[test]
    fn a_copy_with_functions_of_its_own_is_an_inbox_and_does_not_take_the_id_of_the_original() {
        let facts = Facts::guarded();
        let mut copy = copy_with_days(&mut facts.clone(), "a_copy", 18..=24);
        copy.objects.as_mut().unwrap().names.prefix = name("other.inbox");

        let found = facts.discover_beside(vec![copy], &[]);
        assert_eq!(summary(&found), "a_copy, inbox");
        assert_ne!(found.inboxes[0].stored.id, stored_policy().id);
        assert_eq!(found.inboxes[1].stored.id, stored_policy().id);
    }

    #[test]
    fn an_empty_copy_under_the_old_name_is_reported_and_does_not_take_the_id_of_a_renamed_inbox() {
        for (has_triggers, recorded) in [(false, "inbox"), (true, "inbox"), (true, "renamed")] {
            let mut facts = Facts::guarded().with(|facts| facts.table.name = name("renamed"));
            facts.copy.as_mut().unwrap().table = name(recorded);
            let mut copy = copy_with_days(&mut facts, "inbox", NO_DAYS);
            copy.objects.take_if(|_| !has_triggers);

            let found = facts.discover_beside(vec![copy], &[]);
            assert_eq!(summary(&found), "renamed, inbox NotManaged");
            assert_eq!(found.inboxes[0].stored.id, stored_policy().id);
        }
    }

    #[test]
    fn of_two_tables_with_the_same_functions_the_recorded_or_else_the_newer_one_is_the_inbox() {
        for mode in [Facts::guarded, Facts::by_message_id] {
            for (days, is_recorded, named, expected) in [
                (NO_DAYS, true, "inbox", "inbox"),
                (18..=18, true, "inbox", "inbox"),
                (18..=18, true, "other", "inbox, other NotManaged"),
                (24..=24, true, "inbox", "inbox"),
                (18..=22, false, "inbox", "inbox"),
                (23..=24, false, "other", "other, inbox NotManaged"),
                (19..=24, true, "other", "other, inbox NotManaged"),
                (18..=24, true, "other", "other, inbox NotManaged"),
            ] {
                let mut facts = mode();
                facts.copy.take_if(|_| !is_recorded);
                let other = copy_with_days(&mut facts, "other", days.clone());
                let found = facts.discover_beside(vec![other], &[name(named)]);
                assert_eq!(summary(&found), expected, "{days:?}");
            }
        }
    }

    #[test]
    fn an_archive_does_not_replace_an_inbox_that_has_lost_its_partitions() {
        let mut facts = Facts::guarded();
        let archive = copy_with_days(&mut facts, "archive", 18..=18);
        facts.table.partition_relations.clear();
        assert_eq!(summary(&facts.discover_beside(vec![archive], &[])), "inbox");
    }

    #[test]
    fn a_day_with_a_wide_range_does_not_let_an_archive_replace_a_renamed_inbox() {
        let mut facts = Facts::guarded().with(|facts| facts.table.name = name("renamed"));
        facts.partition(18).bound = Some("FOR VALUES FROM ('2026-12-18') TO (MAXVALUE)".into());
        let archive = copy_with_days(&mut facts, "archive", 18..=18);
        let found = facts.discover_beside(vec![archive], &[]);
        assert_eq!(summary(&found), "renamed");
    }

    #[test]
    fn a_table_with_only_past_days_is_an_inbox_if_it_has_its_name_or_its_newest_partition() {
        let become_archive = |facts: &mut Facts| {
            facts.table.name = name("other");
            facts.table.partition_relations.truncate(2);
        };
        let archive_from_dump = |facts: &mut Facts| {
            become_archive(facts);
            edit_policy(facts, "public.inbox", "public.other");
        };
        for mode in [Facts::guarded, Facts::by_message_id] {
            cases! {
                given facts = mode().with(|facts| facts.conditions.now = at(30, 12));
                check summary(&facts.discover());

                facts.copy = None => "inbox";
                facts.table.name = name("other") => "other";
                { facts.table.policy_comment = None; facts.drop_partition(24) } => "inbox";
                become_archive(&mut facts) => "inbox NoTable";
                { become_archive(&mut facts); facts.copy = None } => "";
                archive_from_dump(&mut facts) => "inbox NoTable";
                { archive_from_dump(&mut facts); facts.copy = None } => "";
                {
                    facts.drop_partition(24);
                    facts.table.policy_comment = None;
                    facts.table.triggers.clear();
                } => "inbox NotManaged";
            }
        }
        // The guard knows its inbox's name and last day, even if the schema `inboxd` does not.
        cases! {
            given facts = Facts::guarded().with(|facts| facts.conditions.now = at(30, 12));
            check { facts.copy = None; summary(&facts.discover()) };

            facts.table.name = name("other") => "other";
            facts.drop_partition(24) => "inbox";
        }
    }

    #[test]
    fn an_ordinary_table_that_takes_the_name_of_a_renamed_inbox_is_reported() {
        let facts = Facts::guarded().with(|facts| facts.table.name = name("renamed"));
        assert_eq!(facts.inbox().stored.id, stored_policy().id);

        let ordinary = Parent {
            name: name("inbox"),
            ..Parent::default()
        };
        let found = facts.discover_beside(vec![ordinary], &[]);
        assert_eq!(
            summary(&found),
            "renamed, inbox OtherPartitionKey(InboxDay)"
        );
    }

    #[test]
    fn a_lost_policy_comes_from_its_copy_but_one_that_cannot_be_read_keeps_every_partition() {
        let with_other_copy = Facts::guarded().with(|facts| {
            facts.copy.as_mut().unwrap().policy.retention = Some(DAY);
        });
        cases! {
            given facts = with_other_copy.clone();
            check facts.inbox().policy().retention;

            unchanged() => Some(3 * DAY);
            facts.table.policy_comment = None => Some(DAY);
            facts.table.policy_comment = Some("The day of the insert".into()) => Some(DAY);
            { facts.table.policy_comment = None; facts.copy = None } => None;
            edit_policy(&mut facts, r#""version":3"#, r#""version":4"#) => None;
            edit_policy(&mut facts, r#","version":3"#, "") => None;
            edit_policy(&mut facts, r#""ahead""#, r#""unknown":1,"ahead""#) => None;
            edit_policy(&mut facts, "3days", "3s") => None;
            edit_policy(&mut facts, "{", "") => None;
        }
    }

    #[test]
    fn the_copy_of_a_policy_cannot_grant_access() {
        let mut facts = Facts::guarded();
        facts.table.policy_comment = None;
        facts.table.grants.push(grant("backup", "SELECT"));
        let roles = &mut facts.copy.as_mut().unwrap().policy.consumer_roles;
        roles.extend([id("backup"), id("intruder")]);

        assert_eq!(facts.inbox().policy().consumer_roles, [id("consumers")]);
    }

    #[test]
    fn an_inbox_without_partitions_or_records_has_lost_its_messages_unless_it_was_just_adopted() {
        let lost =
            |facts: &Facts| brief(facts.inbox().lost(at(22, 12)).map(|lost| &lost.name.name));
        let drop_our_schemas = |facts: &mut Facts, adopted_partitions| {
            facts.table.partition_relations.truncate(adopted_partitions);
            facts.table.objects = None;
            facts.copy = None;
        };
        cases! {
            given facts = Facts::guarded().with(|facts| facts.rows.clear());
            check lost(&facts);

            unchanged() => "";
            facts.table.partition_relations.clear() => "inbox_*";
        }
        cases! {
            given facts = Facts::by_message_id().with(|facts| facts.rows.clear());
            check lost(&facts);

            facts.copy = None => "";
            facts.table.partition_relations.clear() => "";
            drop_our_schemas(&mut facts, 0) => "inbox_*";
            drop_our_schemas(&mut facts, 2) => "inbox_2026_12_20_*";
            { facts.copy = None; facts.table.partition_relations.truncate(2) } => "";
            { facts.copy = None; facts.drop_partition(21) } => "inbox_2026_12_21_*";
            { facts.copy = None; facts.drop_partition(23) } => "";
            drop_our_schemas(&mut facts, 5) => "";
        }
    }

    #[test]
    fn an_expired_uuidv7_partition_that_somebody_has_dropped_counts_as_removed() {
        cases! {
            given facts = Facts::by_message_id();
            check facts.inbox().stored.removed_until;

            facts.drop_partition(18) => Bound::At(at(19, 0));
            facts.drop_partition(20) => Bound::Min;
            facts.drop_partition(23) => Bound::Min;
        }
    }

    #[test]
    fn a_partition_that_somebody_has_taken_is_forgotten_unless_its_messages_count() {
        cases! {
            given facts = Facts::guarded();
            check brief(facts.inbox().partitions.iter().map(|partition| &partition.name));

            facts.drop_partition(19) => "18, 19, 20, 21, 22, 23, 24";
            facts.drop_partition(18) => "19, 20, 21, 22, 23, 24";
            facts.drop_partition(23) => "18, 19, 20, 21, 22, 24";
            facts.detach(18) => "18, 19, 20, 21, 22, 23, 24";
            { facts.detach(18); facts.partition(18).comment = None } => "19, 20, 21, 22, 23, 24";
        }
    }
}
