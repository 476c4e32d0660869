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
        Bound, Day, Identifier, Inbox, ObjectNames, Parent, PartitionRow, Policy, QualifiedName,
        Relation, SavedRows, StoredPolicy,
    },
    inspect::{Census, OtherTable, Remembered, census},
    postgres::{
        Session, Sql, catalog,
        ddl::{comments, keep_while},
        run_lock,
        store::{self, inboxes, problems},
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
    /// Whether it was dropped with partitions that still mattered. After a restore without
    /// comments, the table has all of them.
    is_dropped: bool,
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
    /// The predecessor of a table is the inbox whose present days it has taken. Otherwise it is a
    /// dropped inbox whose name or policy it has, or the inbox of which it is a copy, whichever has
    /// the longer retention.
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
                    is_dropped: false,
                });
            }
        }

        let own_id = own_policy.as_ref().map(|policy| policy.id);
        let orphans = || census.orphans.iter();
        let dropped = orphans()
            .find(|it| it.stored.table == table.name)
            .or_else(|| orphans().find(|it| Some(it.stored.id) == own_id));
        let copied = own_policy.filter(|_| other.likeness.is_some());
        let candidates = copied
            .into_iter()
            .chain(dropped.map(|it| it.stored.inherited()));
        let stored = candidates.max_by_key(|it| it.policy.retention.unwrap_or(Duration::MAX))?;
        let record = dropped.map(|record| record.stored.id);
        let is_lost = |row: &PartitionRow| {
            let is_in_use = row.range.from <= Bound::At(now) && row.expiry.is_none();
            is_in_use && table.attached().all(|partition| partition.name != row.name)
        };
        Some(Self {
            stored,
            record,
            replaced: None,
            is_dropped: record.is_some_and(|id| remembered.partitions_of(id).any(is_lost)),
        })
    }

    /// The policy to which the operator's settings are applied.
    pub(super) fn policy(&self) -> Policy {
        Policy {
            partition_schema: Policy::default().partition_schema,
            ..self.stored.policy.clone()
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
        consequences.extend(self.replaced.iter().map(|replaced| {
            format!(
                "{} stops being an inbox, and keeps its {}. {} will not recognise the messages in \
                 them.",
                replaced.name,
                format::count(replaced.partition_relations.len(), "partition"),
                inbox.name()
            )
        }));
        if self.is_dropped {
            consequences.push(format!(
                "The history will show a deduplication gap: {DROPPED}."
            ));
        }
        consequences
    }

    /// The statements with which `inbox` takes the predecessor's place. It continues the
    /// predecessor's record, so that a run reports the end of its gap.
    pub(super) fn retire_sql(&self, inbox: &Inbox) -> Vec<Sql> {
        let mut statements = Vec::new();
        if let Some(replaced) = &self.replaced {
            // A run that has observed the replaced inbox would record it again.
            statements.push(run_lock::take_in_transaction_sql());
            statements.extend(comments::remove_all_sql(replaced));
        }
        if let Some(id) = self.record {
            if self.is_dropped {
                statements.push(problems::begin_gap_sql(id, DROPPED));
            }
            statements.push(inboxes::hand_over_sql(id, inbox));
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

/// Whether the inbox gives its partitions such names. Its record forgets a day that has expired.
fn is_named_after(partition: &QualifiedName, inbox: &Parent) -> bool {
    match &inbox.objects {
        Some(objects) => objects.names.is_partition(partition),
        None => inbox.stored_policy().is_some_and(|stored| {
            ObjectNames::of_new_inbox(&inbox.name, &stored.policy).is_partition(partition)
        }),
    }
}
