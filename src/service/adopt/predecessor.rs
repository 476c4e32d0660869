//! What a table that is to be adopted has to do with the inboxes of its database: whose policy it
//! inherits, whose place it takes, and whose functions it must leave alone.

use std::time::Duration;

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{AdoptionRequest, again::policy_flags, report::Finding, switch::rename_table_sql};
use crate::service::{
    error::Result,
    format,
    inbox::{
        Bound, Day, Identifier, Inbox, ObjectNames, Parent, Partition, PartitionRow, Policy,
        QualifiedName, Range, Relation, SavedRows, StoredPolicy,
    },
    inspect::{Census, Namesake, OtherTable, Remembered, census},
    postgres::{
        Event, EventKind, Session, Sql, catalog,
        ddl::{comments, keep_while},
        run_lock,
        store::{self, inboxes, partitions, problems},
    },
};

/// The cause of the gap that follows a dropped inbox.
const DROPPED: &str = "the former inbox was dropped, and only those of its messages that are in \
    the adopted table are still recognised as duplicates";

/// What the census says about the table that is to be adopted.
#[derive(Default)]
pub(super) struct Standing {
    pub(super) is_inbox: bool,
    /// Whether the status reports the table, because it looks like an inbox.
    pub(super) is_lookalike: bool,
    /// The other table that will still need the functions which this one uses.
    pub(super) owner_of_functions: Option<QualifiedName>,
    pub(super) predecessor: Option<Predecessor>,
}

/// The inbox whose policy an adopted table inherits.
pub(super) struct Predecessor {
    stored: StoredPolicy,
    /// The id of its record, if the adopted table takes its place. A copy leaves it as it is.
    record: Option<Uuid>,
    /// Its table, if that still exists and stops being an inbox.
    replaced: Option<Parent>,
    /// The present name of an inbox that has had the table's name, and that stays an inbox.
    renamed_to: Option<QualifiedName>,
    /// The periods whose messages were dropped with it. After a restore without comments, the table
    /// has all of them.
    losses: Vec<Range>,
}

impl Standing {
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self> {
        let remembered = store::remembered_if_present(session).await?;
        let names: Vec<_> = remembered.names().chain([&table.name]).cloned().collect();
        let tables = catalog::tables(session, &names).await?.tables;
        let now = catalog::server_state(session).await?.now;
        let census = census(tables, &remembered, now);

        let Some(other) = census.others.iter().find(|it| it.table.oid == table.oid) else {
            return Ok(Self {
                is_inbox: census.inboxes.iter().any(|it| it.0.oid == table.oid),
                ..Self::default()
            });
        };
        let predecessor = Predecessor::find(other, &census, &remembered, now);
        // A replaced inbox hands its functions over, unless it still has a present day.
        let replaced = predecessor.as_ref().and_then(|it| it.replaced.as_ref());
        let is_done_with_them = |owner: &Parent| {
            let mut ranges = owner.attached().filter_map(Relation::range);
            replaced.is_some_and(|replaced| replaced.oid == owner.oid)
                && ranges.all(|range| range.ends_by(Day::containing(now).start()))
        };
        let owner = census.owner_of_functions(&other.table);
        Ok(Self {
            is_inbox: false,
            is_lookalike: other.likeness.is_some(),
            owner_of_functions: owner
                .filter(|owner| !is_done_with_them(owner))
                .map(|owner| owner.name.clone()),
            predecessor,
        })
    }
}

impl Predecessor {
    /// The predecessor of a table is the inbox whose present days it has taken. Otherwise it is the
    /// inbox that has had its name, a dropped one whose policy it has, or the inbox of which it is
    /// a copy, whichever has the longest retention.
    fn find(
        other: &OtherTable,
        census: &Census,
        remembered: &Remembered,
        now: DateTime<Utc>,
    ) -> Option<Self> {
        let table = &other.table;
        let own_policy = table.stored_policy();
        let owner_of = |day: &PartitionRow| {
            let records = census.inboxes.iter().flat_map(|(_, record)| record);
            let mut ids = records.map(|record| record.stored.id);
            ids.find(|id| {
                remembered
                    .partitions_of(*id)
                    .any(|row| row.name == day.name)
            })
        };
        for (inbox, record) in &census.inboxes {
            let id = record.as_ref().map(|record| record.stored.id);
            let is_of_inbox = |day: &PartitionRow| match owner_of(day) {
                Some(owner) => Some(owner) == id,
                None => is_named_after(&day.name, inbox),
            };
            if other.taken_days.iter().any(is_of_inbox) {
                let stored = inbox
                    .stored_policy()
                    .or_else(|| Some(record.as_ref()?.stored.inherited()))?;
                return Some(Self {
                    stored,
                    record: id,
                    replaced: Some(inbox.clone()),
                    renamed_to: None,
                    losses: Vec::new(),
                });
            }
        }

        let own_id = own_policy.as_ref().map(|policy| policy.id);
        let mut orphans = census.orphans.iter().map(|record| &record.stored);
        let original = orphans.find(|it| Some(it.id) == own_id);
        let namesakes = census.namesakes();
        let (dropped, renamed) = match namesakes.get(&table.name) {
            Some(Namesake::Dropped(stored)) => (Some(stored), None),
            Some(Namesake::Renamed(stored)) => (original, Some(stored)),
            None => (original, None),
        };
        let copied = own_policy.filter(|_| other.likeness.is_some());
        let inherited = dropped
            .into_iter()
            .chain(renamed)
            .map(StoredPolicy::inherited);
        let candidates = copied.into_iter().chain(inherited);
        let stored = candidates.max_by_key(|it| it.policy.retention.unwrap_or(Duration::MAX))?;
        let record = dropped.map(|it| it.id);
        let rows = record.iter().flat_map(|id| remembered.partitions_of(*id));
        Some(Self {
            stored,
            record,
            replaced: None,
            renamed_to: renamed.map(|it| it.table.clone()),
            losses: rows
                .filter_map(|row| lost_period(row, table, now))
                .collect(),
        })
    }

    /// The policy to which the operator's settings are applied.
    pub(super) fn policy(&self) -> Policy {
        Policy {
            partition_schema: Policy::default().partition_schema,
            ..self.stored.policy.clone()
        }
    }

    /// The request for a table that inherits this policy, which counts as its stored one. A renamed
    /// inbox makes the table one of several, even if no run has recorded the new name yet.
    pub(super) fn apply_to(&self, request: &AdoptionRequest) -> AdoptionRequest {
        let mut scope = request.context.scope.clone();
        for name in self.renamed_to.iter().chain([&request.name]) {
            scope.policies.insert(name.clone(), self.policy());
        }
        AdoptionRequest {
            settings: scope.settings_for(&request.name),
            ..request.clone()
        }
    }

    pub(super) fn has_retention(&self) -> bool {
        self.stored.policy.retention.is_some()
    }

    pub(super) fn key(&self) -> &[Identifier] {
        &self.stored.key
    }

    /// Whether an existing table stops being an inbox.
    pub(super) fn is_replaced(&self) -> bool {
        self.replaced.is_some()
    }

    /// Asks for `keep_while`, unless the function of the predecessor proves that an operator has
    /// given the inherited condition. The condition is run as SQL.
    pub(super) async fn check_condition(
        &self,
        request: &AdoptionRequest,
        session: &mut Session,
        table: &Parent,
    ) -> Result<Option<Finding>> {
        let is_settled = request.settings.keep_while.is_some()
            || keep_while::was_given(session, &self.stored, &table.owner.name).await?;
        Ok((!is_settled).then(|| {
            Finding::change(
                format!(
                    "{} had a keep_while condition, but the function that evaluates it is gone",
                    self.stored.table
                ),
                "Add --keep-while with that condition, or with an empty value to do without it",
            )
        }))
    }

    /// The adoption runs as the table's owner, so it cannot replace the inbox of another role.
    pub(super) fn check_owner(&self, table: &Parent) -> Option<Finding> {
        let replaced = self.replaced.as_ref()?;
        let owner = &replaced.owner.name;
        (*owner != table.owner.name).then(|| {
            Finding::change(
                format!(
                    "the table has taken the partitions of {}, which has another owner",
                    replaced.name
                ),
                format!("Run `alter table {} owner to {owner}`", table.name),
            )
        })
    }

    /// Refuses to end the holds of a replaced inbox, as `inboxd unmanage` does.
    pub(super) fn check_holds(&self, request: &AdoptionRequest) -> Option<Finding> {
        let replaced = self.replaced.as_ref()?;
        let is_held = |it: &&Relation| it.marker().is_some_and(|it| !it.holds.is_empty());
        let held = &replaced.attached().find(is_held)?.name;
        Some(Finding::change(
            format!(
                "the partition {held} of {} has a retention hold",
                replaced.name
            ),
            format!(
                "Move that partition to {} too, or release the hold with {}",
                request.name,
                request.base_command().release(held)
            ),
        ))
    }

    /// Says what the new inbox inherits, and what becomes of the predecessor.
    pub(super) fn consequences(&self, inbox: &Inbox) -> Vec<String> {
        let flags = policy_flags(inbox.policy()).into_iter();
        let flags: Vec<_> = flags
            .map(|(flag, value)| format!("--{flag} {}", format::shell_word(&value)))
            .collect();
        let mut consequences = vec![format!(
            "The inbox inherits the former policy of {}, except for your own settings. It will \
             have {}.",
            self.stored.table,
            flags.join(" ")
        )];
        consequences.extend(self.describe_messages_left_behind(inbox));
        if !self.losses.is_empty() {
            consequences.push(format!(
                "The status will be failing until you acknowledge a deduplication gap: {DROPPED}."
            ));
        }
        consequences
    }

    /// Names the table that keeps the messages of the predecessor, if there is one.
    fn describe_messages_left_behind(&self, inbox: &Inbox) -> Option<String> {
        let name = inbox.name();
        let other_table = match &self.replaced {
            Some(replaced) => format!(
                "{} stops being an inbox, and keeps its {}",
                replaced.name,
                format::count(replaced.partition_relations.len(), "partition")
            ),
            None => format!("The inbox {} was named {name}", self.renamed_to.as_ref()?),
        };
        Some(format!(
            "{other_table}. Messages that are only in that table will be accepted again if they \
             are delivered to {name}."
        ))
    }

    /// The statements with which `inbox` takes the predecessor's place. It continues the
    /// predecessor's record, so that health checks report its gap and its losses.
    pub(super) fn retire_sql(&self, inbox: &Inbox) -> Vec<Sql> {
        let mut statements = Vec::new();
        if let Some(replaced) = &self.replaced {
            // A run that has observed the replaced inbox would record it again.
            statements.push(run_lock::take_in_transaction_sql());
            statements.extend(comments::remove_all_sql(replaced));
        }
        if let Some(id) = self.record {
            if !self.losses.is_empty() {
                statements.push(problems::begin_gap_sql(id, DROPPED));
            }
            statements.push(inboxes::hand_over_sql(id, inbox));
        }
        for range in &self.losses {
            let lost = Partition::unrecorded(&inbox.object_names(), *range);
            statements.push(partitions::save_loss_sql(inbox, &lost));
        }
        if let Some(text) = self.describe_messages_left_behind(inbox) {
            statements.push(Event::new(EventKind::Run, Some(inbox.name()), text).insert_sql());
        }
        statements
    }

    /// Gives the saved rows of the partitions that `inbox` has taken the names that it looks for.
    pub(super) fn hand_over_saved_rows_sql(&self, inbox: &Inbox) -> Vec<Sql> {
        let names = inbox.object_names();
        let saved_rows = self.replaced.iter().flat_map(SavedRows::of_inbox);
        saved_rows
            .filter(|saved| saved.have_partition_in(&inbox.parent))
            .filter(|saved| saved.table != names.saved_rows(saved.day))
            .map(|saved| rename_table_sql(&saved.table, &names.saved_rows(saved.day)))
            .collect()
    }
}

/// The period of a dropped inbox's partition, if it had messages that `table` lacks. It ends now at
/// the latest, so that no new partition has the same range, and is taken for the lost one.
fn lost_period(row: &PartitionRow, table: &Parent, now: DateTime<Utc>) -> Option<Range> {
    let (from, to) = (row.range.from, row.range.to.min(Bound::At(now)));
    let is_kept = |it: &Relation| {
        it.name == row.name || (it.oid == row.table_oid && it.range() == Some(row.range))
    };
    (from < to && row.expiry.is_none() && !table.attached().any(is_kept))
        .then_some(Range { from, to })
}

/// Whether the inbox gives its partitions such names. Its record forgets a day that has expired.
fn is_named_after(partition: &QualifiedName, inbox: &Parent) -> bool {
    match &inbox.objects {
        Some(objects) => objects.names.is_partition(partition),
        None => inbox.stored_policy().is_some_and(|stored| {
            ObjectNames::of_new_inbox(&inbox.name, &stored.policy).is_partition(partition)
        }),
    }
}
