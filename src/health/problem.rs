//! A problem: something that is wrong, with one cause and its remedy.

use chrono::{DateTime, Utc};
use serde::Serialize;
use strum::{Display, VariantArray};
use utoipa::ToSchema;

use crate::{inbox::QualifiedName, postgres::DbError};

/// The state in one word.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    ToSchema,
    Display,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Status {
    /// Nothing is wrong.
    #[default]
    Healthy,
    /// Messages are processed once, but something needs attention.
    Warning,
    /// Inserts fail, or messages can be lost or processed twice.
    Failing,
}

/// A stable name for what is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum ProblemKind {
    Access,
    AfterTrigger,
    Clock,
    ClosedDatabase,
    Configuration,
    CtidCheck,
    Database,
    DefaultPartition,
    DetachedPartition,
    Filter,
    ForeignConstraint,
    ForeignIndex,
    ForeignRule,
    ForeignTrigger,
    Guard,
    Insert,
    Lock,
    LockTable,
    LostPartition,
    Misfit,
    MissingKey,
    MissingPartition,
    MissingTable,
    NoInbox,
    OtherOwner,
    Overdue,
    Publication,
    Removal,
    ReplicaIdentity,
    ReplicasDisagree,
    RowSecurity,
    RunFailed,
    Sequence,
    Setting,
    ShortenedRetention,
    Stall,
    TestInsert,
    TriggersOff,
    UnknownRetention,
    Unlogged,
    Unmarked,
    Unreadable,
    Unwatched,
}

/// Something that is wrong, with one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Problem {
    /// The kind and the first inbox, such as `missing_partition/public.inbox`.
    pub(crate) id: String,
    pub(crate) kind: ProblemKind,
    pub(crate) severity: Status,
    /// The inboxes that have it. Empty if it does not belong to an inbox.
    #[schema(value_type = Vec<String>)]
    pub(crate) inboxes: Vec<QualifiedName>,
    /// One line, without any message of the database.
    pub(crate) title: String,
    /// The title without the names of the inboxes.
    #[serde(skip)]
    pub(crate) summary: String,
    /// When it was first seen.
    pub(crate) since: DateTime<Utc>,
    /// The consequence, and the server's own message.
    pub(crate) detail: String,
    /// What to do. Commands are in backticks. None of them forgets a message, switches the guard
    /// off, or disables or drops an object that is not inboxd's.
    pub(crate) remedy: Option<String>,
    /// The statements that are due, with `maintenance = "report"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sql: Option<String>,
    #[serde(skip)]
    errors: Vec<DbError>,
}

impl Status {
    pub(crate) fn of<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Self {
        problems
            .into_iter()
            .map(|problem| problem.severity)
            .max()
            .unwrap_or_default()
    }
}

impl Problem {
    pub(crate) fn warning(kind: ProblemKind, summary: impl ToString) -> Self {
        Self {
            id: kind.to_string(),
            kind,
            severity: Status::Warning,
            inboxes: Vec::new(),
            title: summary.to_string(),
            summary: summary.to_string(),
            since: DateTime::default(),
            detail: String::new(),
            remedy: None,
            sql: None,
            errors: Vec::new(),
        }
    }

    pub(crate) fn failing(kind: ProblemKind, summary: impl ToString) -> Self {
        Self {
            severity: Status::Failing,
            ..Self::warning(kind, summary)
        }
    }

    /// Adds a line to the detail.
    pub(crate) fn detail(mut self, text: impl AsRef<str>) -> Self {
        add_lines(&mut self.detail, text.as_ref());
        self
    }

    pub(crate) fn remedy(self, text: impl Into<String>) -> Self {
        Self {
            remedy: Some(text.into()),
            ..self
        }
    }

    pub(crate) fn caused_by(mut self, error: &DbError) -> Self {
        self.errors.push(error.clone());
        self.detail(error.to_string())
    }

    pub(super) fn is_caused_by(&self, error: &DbError) -> bool {
        self.errors.contains(error)
    }

    /// Adds this problem of an inbox to a list, or adds the inbox to a problem with the same cause.
    pub(super) fn add_to(mut self, problems: &mut Vec<Self>, inbox: &QualifiedName) {
        let Some(known) = problems
            .iter_mut()
            .find(|known| known.cause() == self.cause())
        else {
            self.id = format!("{}/{inbox}", self.kind);
            self.inboxes.push(inbox.clone());
            self.title = title(&self.inboxes, &self.summary);
            return problems.push(self);
        };
        known.inboxes.push(inbox.clone());
        known.inboxes.dedup();
        known.title = title(&known.inboxes, &known.summary);
        known.errors.append(&mut self.errors);
        add_lines(&mut known.detail, &self.detail);
        if let Some(remedy) = self.remedy {
            add_lines(known.remedy.get_or_insert_default(), &remedy);
        }
        if let Some(sql) = self.sql {
            known.sql.get_or_insert_default().push_str(&sql);
        }
    }

    fn cause(&self) -> (ProblemKind, Status, &str, Option<&str>) {
        (
            self.kind,
            self.severity,
            &self.summary,
            self.errors.last().and_then(|last| last.sqlstate.as_deref()),
        )
    }
}

/// `orders: inserts fail`, or `3 inboxes: inserts fail`.
pub(super) fn title(inboxes: &[QualifiedName], summary: &str) -> String {
    match inboxes {
        [] => summary.into(),
        [inbox] => format!("{}: {summary}", inbox.short()),
        _ => format!("{} inboxes: {summary}", inboxes.len()),
    }
}

/// Appends the lines that a text does not have yet.
fn add_lines(text: &mut String, more: &str) {
    for line in more.lines() {
        if !text.lines().any(|known| known == line) {
            text.extend([if text.is_empty() { "" } else { "\n" }, line]);
        }
    }
}
