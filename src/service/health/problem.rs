//! A problem that a health check has found, with its severity, cause and remedy.

use chrono::{DateTime, Utc};
use serde::Serialize;
use strum::{Display, VariantArray};
use utoipa::ToSchema;

use crate::service::{
    error::Error,
    history,
    inbox::QualifiedName,
    postgres::{Level, OpenProblem},
    run::command::Command,
};

const NEW_DATABASE: &str = "This database has no inbox yet";

/// The health of an inbox or of the whole database, or the severity of a problem.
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
    /// The health check has found no problem.
    #[default]
    Healthy,
    /// Each message is currently processed once, but something needs attention.
    Warning,
    /// Inserts fail, messages can be lost or processed twice, the partitions are used up, a removal
    /// has been stuck for a week, or the service is stuck.
    Failing,
}

/// The category of a problem. These names are stable, so alerts can match on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum ProblemKind {
    Access,
    AfterTrigger,
    Clock,
    ClosedDatabase,
    Configuration,
    Connections,
    CtidCheck,
    Database,
    DefaultPartition,
    DetachedPartition,
    DoubledMessages,
    FailedCount,
    Filter,
    ForeignConstraint,
    ForeignIndex,
    ForeignKey,
    ForeignRule,
    ForeignTrigger,
    Guard,
    Insert,
    Lock,
    LockTable,
    LostPartition,
    UnusableTable,
    MissingKey,
    MissingPartition,
    MissingTable,
    NoInbox,
    OtherOwner,
    Overdue,
    OverduePartition,
    PolicyMismatch,
    Publication,
    Removal,
    ReplicaIdentity,
    RowSecurity,
    RunFailed,
    Sequence,
    Setting,
    ShortenedRetention,
    Stall,
    StuckTask,
    TestInsert,
    UnfinishedUndo,
    UnknownRetention,
    Unlogged,
    Unmarked,
    Unreadable,
    ChangeTrigger,
    Webhook,
}

impl ProblemKind {
    /// The problems that `blockage_rule.rs` finds.
    pub(crate) const BLOCKAGES: [Self; 2] = [Self::Lock, Self::Stall];
}

/// A problem that a health check has found. A cause that affects several inboxes is reported as one
/// problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Problem {
    /// The problem's kind and first affected inbox, such as `missing_partition/public.inbox`.
    pub(crate) id: String,
    pub(crate) kind: ProblemKind,
    pub(crate) severity: Status,
    /// The affected inboxes. Empty if the problem concerns the whole database.
    #[schema(value_type = Vec<String>)]
    pub(crate) inboxes: Vec<QualifiedName>,
    /// A one-line description of the problem. It never quotes a database error message.
    pub(crate) title: String,
    /// The title without the names of the inboxes.
    #[serde(skip)]
    pub(crate) summary: String,
    /// When the problem was first seen.
    pub(crate) since: DateTime<Utc>,
    /// The consequence of the problem, and PostgreSQL's error message if there is one.
    pub(crate) detail: String,
    /// How to fix the problem, with commands in backticks. Read the text before you run them,
    /// because some can remove data or lift a restriction. They never turn off duplicate detection,
    /// or disable or drop an object that inboxd did not create.
    pub(crate) remedy: Option<String>,
    #[serde(skip)]
    errors: Vec<Error>,
    /// Whether inserts fail, or can give a wrong result.
    #[serde(skip)]
    breaks_inserts: bool,
}

impl Status {
    /// Returns the severity of the worst problem, or `Healthy` if there is none.
    pub(crate) fn of<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Self {
        let severities = problems.into_iter().map(|problem| problem.severity);
        severities.max().unwrap_or_default()
    }

    pub(super) fn of_inbox(inbox: &QualifiedName, problems: &[Problem]) -> Self {
        Self::of(
            problems
                .iter()
                .filter(|problem| problem.inboxes.contains(inbox)),
        )
    }
}

impl Problem {
    /// Creates a problem of the whole database. [`Problem::add_to`] assigns it to an inbox. `since`
    /// is a placeholder until the caller sets the time of the check.
    pub(super) fn new(kind: ProblemKind, severity: Status, summary: impl ToString) -> Self {
        Self {
            id: kind.to_string(),
            kind,
            severity,
            inboxes: Vec::new(),
            title: summary.to_string(),
            summary: summary.to_string(),
            since: DateTime::default(),
            detail: String::new(),
            remedy: None,
            errors: Vec::new(),
            breaks_inserts: severity == Status::Failing,
        }
    }

    pub(crate) fn warning(kind: ProblemKind, summary: impl ToString) -> Self {
        Self::new(kind, Status::Warning, summary)
    }

    pub(crate) fn failing(kind: ProblemKind, summary: impl ToString) -> Self {
        Self::new(kind, Status::Failing, summary)
    }

    /// The problem of a database in which neither `init` nor `adopt` has run.
    pub(super) fn new_database(inboxd: &Command) -> Self {
        Self::failing(ProblemKind::Database, NEW_DATABASE).remedy(format!(
            "To create one, run {}. To convert an existing table, begin with {}.",
            inboxd.with("init"),
            inboxd.with("adopt --inbox TABLE --dry-run")
        ))
    }

    pub(crate) fn is_new_database(&self) -> bool {
        self.summary == NEW_DATABASE
    }

    /// The problem of an inbox whose last open partition has ended, and still takes the new rows.
    pub(super) fn used_up_partitions() -> Self {
        let problem = Self {
            breaks_inserts: false,
            ..Self::failing(ProblemKind::MissingPartition, "the partitions are used up")
        };
        problem.detail(
            "Maintenance has not provided a partition for today. This does not stop inserts or \
             the detection of duplicates, but all new messages go into one partition, which keeps \
             growing and cannot expire.",
        )
    }

    /// The problem of an inbox that has accepted a test insert as new. Its tests must continue,
    /// because only one that passes ends the problem.
    pub(super) fn accepted_duplicate() -> Self {
        let problem = Self {
            breaks_inserts: false,
            ..Self::failing(ProblemKind::TestInsert, "duplicates are not recognised")
        };
        problem.detail(
            "As a test, inboxd inserted a stored message again, and the inbox accepted it as a new \
             message. This problem lasts until the test passes, and inboxd makes the test only if \
             it is connected as the inbox's owner.",
        )
    }

    /// The problem of a sequence that is behind its ids. It does not stop the test inserts.
    pub(super) fn lagging_sequence(summary: impl ToString) -> Self {
        let problem = Self {
            breaks_inserts: false,
            ..Self::failing(ProblemKind::Sequence, summary)
        };
        problem.detail(
            "New messages get ids that other rows have, so an update by id can change two rows. \
             A partition that still has a unique index on the id skips such a message as if it \
             were a duplicate. Look for repeated ids even after this problem has ended.",
        )
    }

    /// Whether this reports a removal that has been stuck for a week. Nothing else makes a problem
    /// of these kinds failing.
    pub(crate) fn is_stuck_removal(&self) -> bool {
        use ProblemKind::{ForeignKey, OverduePartition, Removal};
        self.severity == Status::Failing
            && matches!(self.kind, Removal | ForeignKey | OverduePartition)
    }

    pub(super) fn breaks_inserts_into(&self, inbox: &QualifiedName) -> bool {
        self.breaks_inserts && self.inboxes.contains(inbox)
    }

    /// Adds lines to the detail.
    pub(crate) fn detail(mut self, text: impl AsRef<str>) -> Self {
        add_lines(&mut self.detail, text.as_ref());
        self
    }

    /// Sets the remedy, and replaces an earlier one.
    pub(crate) fn remedy(self, text: impl Into<String>) -> Self {
        Self {
            remedy: Some(text.into()),
            ..self
        }
    }

    /// Stores the error as a cause, and adds its text to the detail.
    pub(crate) fn caused_by(mut self, error: &Error) -> Self {
        self.errors.push(error.clone());
        self.detail(error.to_string())
    }

    /// Replaces the texts of the errors that may quote a stored value.
    pub(crate) fn hide_values(&mut self) {
        for error in &mut self.errors {
            let hidden = error.without_values();
            if hidden != *error {
                // The detail has each line only once, so it may lack some of this error.
                let text = error.to_string();
                let is_other = |line: &&str| !text.lines().any(|own| own == *line);
                self.detail = Vec::from_iter(self.detail.lines().filter(is_other)).join("\n");
                add_lines(&mut self.detail, &hidden.to_string());
                *error = hidden;
            }
        }
    }

    /// Returns the text of the first error that caused the problem. `None` if no error did.
    pub(crate) fn error_text(&self) -> Option<String> {
        self.errors.first().map(Error::to_string)
    }

    pub(super) fn is_caused_by(&self, error: &Error) -> bool {
        self.errors.contains(error)
    }

    /// Assigns this problem to `inbox`, and adds it to the list. If a listed problem has the same
    /// cause, the two are merged.
    pub(super) fn add_to(self, problems: &mut Vec<Self>, inbox: &QualifiedName) {
        let problem = self.concerning(vec![inbox.clone()]);
        match problems.iter_mut().find(|it| it.has_same_cause(&problem)) {
            Some(known) => known.merge(problem),
            None => problems.push(problem),
        }
    }

    /// Assigns this problem to these tables, of which there must be at least one.
    pub(super) fn concerning(self, inboxes: Vec<QualifiedName>) -> Self {
        Self {
            id: format!("{}/{}", self.kind, inboxes[0]),
            title: history::title(&inboxes, &self.summary),
            inboxes,
            ..self
        }
    }

    /// Returns the detail and the remedy as one text.
    pub(crate) fn explanation(&self) -> String {
        let remedy = self.remedy.as_deref().unwrap_or_default();
        format!("{}\n{remedy}", self.detail).trim().into()
    }

    /// Converts the problem to rows of `inboxd.problems`: one per inbox, or one if it has no inbox.
    pub(crate) fn rows(&self) -> Vec<OpenProblem> {
        if self.inboxes.is_empty() {
            return vec![self.row(None)];
        }
        self.inboxes
            .iter()
            .map(|inbox| self.row(Some(inbox)))
            .collect()
    }

    /// Sets `since` to the time of first detection, if this problem was already recorded as open.
    pub(crate) fn backdate(&mut self, open: &[OpenProblem]) {
        for row in self.rows() {
            if let Some(known) = open.iter().find(|known| known.key == row.key) {
                self.since = self.since.min(known.since);
            }
        }
    }

    fn row(&self, inbox: Option<&QualifiedName>) -> OpenProblem {
        let level = match self.severity {
            Status::Failing => Level::Error,
            Status::Warning | Status::Healthy => Level::Warning,
        };
        OpenProblem {
            key: key(self.kind, self.severity, inbox),
            inbox: inbox.cloned(),
            title: self.summary.clone(),
            since: self.since,
            is_failed_test: false,
            level,
            detail: Some(self.explanation()).filter(|text| !text.is_empty()),
        }
    }

    /// Adds the inboxes, errors and texts of a problem that has the same cause.
    fn merge(&mut self, other: Self) {
        self.inboxes.extend(other.inboxes);
        self.inboxes.dedup();
        self.title = history::title(&self.inboxes, &self.summary);

        self.errors.extend(other.errors);
        add_lines(&mut self.detail, &other.detail);
        if let Some(remedy) = other.remedy {
            add_lines(self.remedy.get_or_insert_default(), &remedy);
        }
    }

    /// Errors are compared only by their SQLSTATE, because their texts can name the inbox.
    fn has_same_cause(&self, other: &Self) -> bool {
        self.kind == other.kind
            && self.severity == other.severity
            && self.summary == other.summary
            && self.last_sqlstate() == other.last_sqlstate()
    }

    fn last_sqlstate(&self) -> Option<&str> {
        self.errors.last()?.sqlstate.as_deref()
    }
}

/// Returns the key by which a later health check recognises the same problem.
pub(super) fn key(kind: ProblemKind, severity: Status, inbox: Option<&QualifiedName>) -> String {
    let inbox = inbox.map(ToString::to_string).unwrap_or_default();
    format!("{kind}/{severity}/{inbox}")
}

/// Appends the lines of `more` to `text`, skipping lines that `text` already contains.
fn add_lines(text: &mut String, more: &str) {
    for line in more.lines() {
        if text.lines().any(|known| known == line) {
            continue;
        }
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(line);
    }
}
