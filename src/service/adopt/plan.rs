//! The plan of an adoption, and the parts of it that `replace.rs` and `manage.rs` share.

use serde::Serialize;

use super::{
    facts::Source,
    forecast::Forecast,
    report::{Finding, Report},
    step::AdoptionStep,
    stored_rows,
    worth::Worth,
};
use crate::service::{
    error::{Error, Result},
    inbox::{Identifier, Inbox, Parent, PartitionBy},
    postgres::{
        Session, catalog,
        ddl::{keep_while, schemas},
        store,
    },
};

#[derive(Default, Serialize)]
pub(crate) struct AdoptionPlan {
    #[serde(flatten)]
    pub(crate) report: Report,
    pub(crate) key: Vec<Identifier>,
    pub(crate) bytes: i64,
    /// What consumers must change in their insert. `None` if the table keeps its unique key.
    pub(crate) consumer_change: Option<String>,
    /// The effects that every adoption prints. Only the dry run prints the report's notes.
    pub(crate) consequences: Vec<String>,
    /// The explanation of the watch. `None` if the table is not replaced, and so needs no watch.
    pub(crate) watch: Option<String>,
    #[serde(skip)]
    pub(crate) is_watched: bool,
    /// What the watch says if it sees an update. `None` if the report says it already.
    #[serde(skip)]
    pub(super) cost_of_updates: Option<String>,
    /// Whether the table inherits a retention period, so that the operator need not give one.
    #[serde(skip)]
    pub(crate) inherits_retention: bool,
    /// `None` if the table is refused or stays in place, or if its retention is missing.
    pub(crate) forecast: Option<Forecast>,
    /// `None` if the table is refused, or has partitions already.
    pub(crate) worth: Option<Worth>,
    /// Empty if the table is refused, has no key yet, or is an inbox already.
    pub(crate) steps: Vec<AdoptionStep>,
}

impl AdoptionPlan {
    /// Whether the table is an inbox already.
    pub(crate) fn is_done(&self) -> bool {
        self.report.is_ready() && self.steps.is_empty()
    }

    /// The step that replaces the table, if no other step is left.
    pub(super) fn pending_switch(&self) -> Option<&AdoptionStep> {
        match self.steps.as_slice() {
            [step] if step.is_exclusive => Some(step),
            _ => None,
        }
    }

    /// Keeps only the findings, after a late refusal.
    pub(super) fn refused(mut self) -> Self {
        self.report.notes.clear();
        Self {
            report: self.report,
            bytes: self.bytes,
            ..Self::default()
        }
    }

    /// The plan for a table whose findings leave no steps to plan.
    pub(super) fn without_steps(report: Report, source: &Source) -> Self {
        Self {
            report,
            bytes: source.bytes,
            ..Self::default()
        }
    }
}

/// Returns a refusal if the table's owner may not write to the control schema, and this session
/// cannot grant that. The last step stores its records there.
pub(super) async fn check_control_schema(
    session: &mut Session,
    table: &Parent,
) -> Result<Option<Finding>> {
    let Some(owner) = store::schema::owner(session).await? else {
        return Ok(None);
    };
    if owner.is_available || table.owner_may_use_control_schema {
        return Ok(None);
    }
    let (schema_owner, table_owner) = (&owner.name, &table.owner.name);
    Ok(Some(Finding::refusal(
        format!(
            "the schema inboxd belongs to the role {schema_owner}, and the role {table_owner} may \
             not write to it"
        ),
        format!(
            "Adopt the table as a member of both roles, or as a superuser. The adoption then \
             grants that access to {table_owner}"
        ),
    )))
}

/// Returns a refusal if the table will be partitioned by its ids, and has ids that do not fit.
pub(super) async fn check_ids(session: &mut Session, inbox: &Inbox) -> Result<Option<Finding>> {
    match (inbox.partition_by, &inbox.parent.range_column) {
        (PartitionBy::MessageId, Some(id)) => {
            stored_rows::check_uuidv7_ids(session, &inbox.parent, id).await
        }
        (PartitionBy::MessageId, None) | (PartitionBy::InboxDay, _) => Ok(None),
    }
}

const OTHER_CONDITION: &str = "A table inherits the condition of an inbox that has had its name. \
    Add --keep-while with another condition, or with an empty value to do without one.";

/// Fails if the server rejects the condition `keep_while`, or if a consumer role does not exist.
pub(super) async fn require_usable_policy(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let policy = inbox.policy();
    if let Some(condition) = &policy.keep_while {
        let validate = keep_while::validate_sql(inbox.name(), condition);
        session
            .execute_as(&inbox.parent.owner, vec![validate])
            .await
            .map_err(|error| Error {
                hint: error.hint.clone().or(Some(OTHER_CONDITION.into())),
                ..error.context("keep_while")
            })?;
    }
    catalog::require_roles(session, &policy.consumer_roles).await
}

/// Plans the step that creates the partitions' schema. Empty if no step is needed.
pub(super) async fn plan_schema(session: &mut Session, inbox: &Inbox) -> Result<Vec<AdoptionStep>> {
    let Some(script) = schemas::create_for_inbox_sql(session, inbox).await? else {
        return Ok(Vec::new());
    };
    Ok(vec![AdoptionStep {
        title: format!("create the schema {}", inbox.policy().partition_schema),
        is_exclusive: false,
        script,
    }])
}
