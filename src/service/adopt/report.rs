//! The result of checking a table before an adoption or an undo: whether it is ready, the findings
//! with their remedies, and notes.

use std::fmt;

use serde::Serialize;

use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
};

#[derive(Default, Serialize)]
pub(crate) struct Report {
    /// Follows from the most severe finding.
    #[serde(rename = "answer")]
    pub(crate) readiness: Readiness,
    /// The most severe finding comes first.
    findings: Vec<Finding>,
    /// Consequences that apply to this table, and that need no action.
    pub(crate) notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Readiness {
    #[default]
    Ready,
    /// The table fits, but a flag, a consumer, a publication or a subscriber must change first.
    ReadyAfterChanges,
    Refused,
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    severity: Severity,
    /// One line, without a full stop.
    cause: String,
    /// Sentences, without the last full stop.
    remedy: String,
    /// Whether it is about a `*`, which the operator may know to be harmless.
    #[serde(skip)]
    pub(super) may_be_harmless: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "UPPERCASE")]
enum Severity {
    Refusal,
    Change,
    Warning,
}

impl Report {
    pub(super) fn add(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.readiness = self.readiness.max(finding.severity.readiness());
            self.findings.push(finding);
        }
        self.findings.sort_by_key(|finding| finding.severity);
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.readiness == Readiness::Ready
    }

    /// Whether every obstacle may be harmless.
    pub(crate) fn may_be_ready(&self) -> bool {
        let may_pass = |it: &Finding| it.severity == Severity::Warning || it.may_be_harmless;
        self.findings.iter().all(may_pass)
    }

    /// The findings, after an empty line and a heading. Empty if there are none.
    pub(crate) fn findings_text(&self) -> String {
        if self.findings.is_empty() {
            return String::new();
        }
        let mut text = String::from("\nFound in this database:\n");
        for finding in &self.findings {
            text += &format!("  {:7}  {}\n", finding.severity, finding.cause);
            text += &format!("           {}.\n", finding.remedy);
        }
        text
    }

    /// The notes, after an empty line and a heading. Empty if there are none.
    pub(crate) fn notes_text(&self) -> String {
        format::bullets("Good to know", &self.notes)
    }

    /// Fails with `summary` and the findings, unless the table is ready.
    pub(super) fn require_ready(&self, summary: impl fmt::Display) -> Result<()> {
        if self.is_ready() {
            return Ok(());
        }
        let text = format!("{summary}\n{}", self.findings_text());
        Err(Error::new(ErrorKind::Refused, text.trim_end()))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.findings_text(), self.notes_text())
    }
}

impl Finding {
    /// The table itself does not fit.
    pub(super) fn refusal(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Refusal, cause, remedy)
    }

    /// The table fits, but something else must change first.
    pub(super) fn change(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Change, cause, remedy)
    }

    /// The operator should check something, but the command continues.
    pub(super) fn warning(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Warning, cause, remedy)
    }

    fn new(severity: Severity, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            severity,
            cause: cause.into(),
            remedy: remedy.into(),
            may_be_harmless: false,
        }
    }
}

impl Severity {
    fn readiness(self) -> Readiness {
        match self {
            Self::Refusal => Readiness::Refused,
            Self::Change => Readiness::ReadyAfterChanges,
            Self::Warning => Readiness::Ready,
        }
    }
}
