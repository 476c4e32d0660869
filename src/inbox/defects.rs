//! The one definition of a sound inbox: its differences from what inboxd would have made.
//! `init`, `adopt`, the plan and the verdict all use it.

use super::{
    Bound, Damage, GuardState, Identifier, Key, Lack, OnTable, PartitionBy, QualifiedName,
    Relation, SessionSetting, StoredPolicy, Table, Trigger, UniqueIndex, access, damage,
};

/// A difference between a table and what inboxd would have made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    // The table does not fit, and is left alone.
    #[error("the table does not exist")]
    NoTable,
    #[error("the table is not an inbox")]
    NotManaged,
    #[error("the inbox was made by inboxd 0.2")]
    OldVersion,
    #[error("the table is not partitioned by {0}")]
    OtherPartitionKey(PartitionBy),
    #[error("the column inbox_day was renamed")]
    RenamedDayColumn(Identifier),
    #[error("the columns of the key are unknown or gone")]
    UnknownKey,

    // A run repairs these.
    #[error(transparent)]
    Guard(Damage),
    #[error("a truncated day would not be noticed")]
    UnwatchedDays(Vec<QualifiedName>),
    #[error("a partition has no unique index on the key")]
    MissingKey {
        key: Key,
        tables: Vec<QualifiedName>,
    },

    // These need a person.
    #[error("a further unique index drops new messages")]
    OtherUniqueIndexes(Vec<UniqueIndex>),
    #[error("a trigger can drop or change messages")]
    BeforeTriggers(Vec<OnTable>),
    #[error("a row trigger fires again for duplicates")]
    AfterTriggers(Vec<OnTable>),
    #[error("a rule rewrites inserts or updates")]
    Rules(Vec<OnTable>),
    #[error("a day has a constraint that the inbox does not have")]
    DayConstraints(Vec<OnTable>),
    #[error("our comment on a day was replaced")]
    UnmarkedDays(Vec<QualifiedName>),
    #[error("a sequence has reached its maximum")]
    ExhaustedSequences(Vec<QualifiedName>),
    #[error("a day is unlogged")]
    UnloggedDays(Vec<QualifiedName>),
    #[error("forced row-level security hides messages from the guard")]
    ForcedRowSecurity,
    #[error("a default partition keeps expired days from being removed")]
    DefaultPartition(QualifiedName),
    #[error("some of its objects have another owner")]
    OtherOwner {
        owner: Identifier,
        relations: Vec<QualifiedName>,
        functions: Vec<QualifiedName>,
    },
    #[error("a role has lost the access that inserts need")]
    NoAccess(Vec<(Identifier, Lack)>),
    #[error("the database accepts no connections")]
    ClosedDatabase(Identifier),
    #[error("session_replication_role switches the guard off")]
    TriggersOff(SessionSetting),
    #[error("a setting of a role or of the database makes inserts fail")]
    HarmfulSetting(SessionSetting),
}

impl Defect {
    pub(crate) fn can_double_messages(&self) -> bool {
        match self {
            Self::Guard(damage) => damage.can_double_messages(),
            Self::MissingKey { .. }
            | Self::BeforeTriggers(_)
            | Self::Rules(_)
            | Self::TriggersOff(_) => true,
            _ => false,
        }
    }
}

/// How a table is partitioned and its key, or why it does not fit at all.
pub(crate) fn fit(
    table: &Table,
    wanted: Option<PartitionBy>,
) -> Result<(PartitionBy, Key), Defect> {
    let Some(found) = table.partition_by() else {
        return Err(match (GuardState::of(table), &table.range_column) {
            (Some(_), Some(column)) => Defect::RenamedDayColumn(column.clone()),
            _ if table.guard_function().is_some() => Defect::OldVersion,
            _ => Defect::OtherPartitionKey(wanted.unwrap_or_default()),
        });
    };
    match wanted {
        Some(wanted) if found != wanted => Err(Defect::OtherPartitionKey(wanted)),
        _ => Ok((found, Key::of(table).ok_or(Defect::UnknownKey)?)),
    }
}

/// The defects of a table that fits.
pub(crate) fn defects(table: &Table, key: &Key, stored: &StoredPolicy) -> Vec<Defect> {
    let is_guarded = table.partition_by() == Some(PartitionBy::InboxDay);
    let closed_before = GuardState::of(table).map(|state| state.closed_before.start());
    let takes_rows = |day: &&Relation| {
        let range = day.range().zip(closed_before);
        range.is_none_or(|(range, closed_before)| !range.ends_by(closed_before))
    };
    let days = || table.partitions.iter().filter(|day| !day.is_detach_pending);
    let name = |day: &Relation| day.name.clone();

    // An adopted table with partitions has no key. Without a guard, the key is the parent's.
    let keyless =
        days().filter(|day| !(key.is_unique_in(day) || day.is_partitioned && is_adopted(day)));
    let keyless = non_empty(keyless.map(name)).map(|days| Defect::MissingKey {
        key: key.clone(),
        tables: if is_guarded {
            days
        } else {
            vec![table.name.clone()]
        },
    });
    let indexes = days().filter(takes_rows).flat_map(|day| {
        let unusual = day.unique_indexes.iter().filter(|index| index.is_unusual);
        key.other_indexes(day)
            .skip(stored.other_keys)
            .chain(unusual)
            .cloned()
    });
    // A duplicate's row leaves a day, so a foreign key to that day matters too.
    let constraints = days().filter(|day| !is_adopted(day)).flat_map(|day| {
        let matters = move |found: &&OnTable| {
            if found.table == day.name {
                takes_rows(&day)
            } else {
                is_guarded
            }
        };
        day.constraints.iter().filter(matters).cloned()
    });
    let rules = days()
        .map(|day| (&day.name, &day.rules))
        .chain([(&table.name, &table.rules)]);
    let rules = rules.flat_map(|(table, names)| names.iter().map(|name| OnTable::new(table, name)));
    let before = |trigger: &Trigger| {
        trigger.is_before() && (is_guarded && trigger.fires_for_moves() || trigger.is_on_insert())
    };
    let after = |trigger: &Trigger| !trigger.is_before() && is_guarded && trigger.is_on_insert();

    let is_unmarked = |day: &&Relation| {
        let watcher = table
            .objects
            .as_ref()
            .map(|ours| Trigger::of_day(&ours.names));
        !day.is_marked() && watcher.is_some_and(|ours| day.triggers.contains(&ours))
    };

    let found = [
        other_owner(table),
        keyless,
        damage::unwatched_days(table)
            .filter(|_| table.takes_triggers())
            .map(Defect::UnwatchedDays),
        non_empty(indexes).map(Defect::OtherUniqueIndexes),
        users_row_triggers(table, before).map(Defect::BeforeTriggers),
        users_row_triggers(table, after).map(Defect::AfterTriggers),
        non_empty(days().filter(is_unmarked).map(name)).map(Defect::UnmarkedDays),
        non_empty(table.exhausted_sequences.clone()).map(Defect::ExhaustedSequences),
        non_empty(rules).map(Defect::Rules),
        non_empty(constraints).map(Defect::DayConstraints),
        non_empty(
            days()
                .filter(|day| day.is_unlogged && !is_adopted(day))
                .map(name),
        )
        .map(Defect::UnloggedDays),
        (table.has_row_security && table.forces_row_security).then_some(Defect::ForcedRowSecurity),
        table
            .default_partition()
            .map(name)
            .map(Defect::DefaultPartition),
    ];
    let mut defects = Vec::from_iter(found.into_iter().flatten());
    // A new owner lacks privileges for the same reason.
    if !matches!(defects[..], [Defect::OtherOwner { .. }, ..]) || table.owner_lacks_rights {
        defects.extend(access::defects(table, stored));
    }
    if is_guarded {
        defects.extend(damage::damage(table, key).into_iter().map(Defect::Guard));
    }
    defects
}

fn is_adopted(day: &Relation) -> bool {
    day.range().is_some_and(|range| range.from == Bound::Min)
}

fn users_row_triggers(table: &Table, matters: impl Fn(&Trigger) -> bool) -> Option<Vec<OnTable>> {
    let is_users = |trigger: &Trigger| {
        !trigger.has_name_of_guard() && table.stray_triggers().all(|ours| ours != trigger)
    };
    let days = table
        .partitions
        .iter()
        .map(|day| (&day.name, &day.triggers));
    let mut found = Vec::new();
    for (name, triggers) in days.chain([(&table.name, &table.triggers)]) {
        let active = triggers
            .iter()
            .filter(|one| one.is_enabled && one.is_for_each_row());
        let harmful = active.filter(|trigger| is_users(trigger) && matters(trigger));
        found.extend(harmful.map(|trigger| OnTable::new(name, &trigger.name)));
    }
    non_empty(found)
}

fn other_owner(table: &Table) -> Option<Defect> {
    let owner = table.owner.name.clone();
    let relations = table.our_relations().filter(|found| found.owner != owner);
    let relations = Vec::from_iter(relations.map(|found| found.name.clone()));
    let functions = table.functions().filter(|found| found.owner != owner);
    let functions = Vec::from_iter(functions.map(|found| found.name.clone()));
    (!functions.is_empty() || !relations.is_empty()).then_some(Defect::OtherOwner {
        owner,
        relations,
        functions,
    })
}

fn non_empty<T>(items: impl IntoIterator<Item = T>) -> Option<Vec<T>> {
    Some(Vec::from_iter(items)).filter(|items| !items.is_empty())
}
