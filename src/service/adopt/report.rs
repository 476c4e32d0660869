//! What a look at a table has found: one answer, the findings with their remedies, and notes.

use std::fmt;

use serde::Serialize;

use crate::service::error::{Error, ErrorKind, Result};

#[derive(Default, Serialize)]
pub(crate) struct Report {
    pub(crate) answer: Answer,
    /// In the order of their severity.
    findings: Vec<Finding>,
    /// Consequences that apply to this table, and that need no action.
    pub(crate) notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    #[default]
    Ready,
    /// The table fits, but its consumers, publications or subscribers must change first.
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "UPPERCASE")]
pub(super) enum Severity {
    /// The check could not see everything, so other findings may be missing.
    Blind,
    Refusal,
    Change,
    Warning,
}

impl Severity {
    pub(super) fn finding(self, cause: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding {
            severity: self,
            cause: cause.into(),
            remedy: remedy.into(),
        }
    }
}

impl Report {
    pub(super) fn add(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.answer = self.answer.max(match finding.severity {
                Severity::Refusal => Answer::Refused,
                Severity::Change => Answer::ReadyAfterChanges,
                Severity::Blind | Severity::Warning => Answer::Ready,
            });
            self.findings.push(finding);
        }
        self.findings.sort_by_key(|finding| finding.severity);
    }

    pub(crate) fn is_blind(&self) -> bool {
        let first = self.findings.first();
        first.is_some_and(|finding| finding.severity == Severity::Blind)
    }

    /// Fails with `summary` and the findings, unless the answer is "ready".
    pub(super) fn require_ready(mut self, summary: impl fmt::Display) -> Result<()> {
        if self.answer == Answer::Ready {
            return Ok(());
        }
        self.notes.clear();
        let text = format!("{summary}\n{self}");
        Err(Error::new(ErrorKind::Refused, text.trim_end()))
    }
}

/// The findings and the notes. Each of the two lists begins with an empty line.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.findings.is_empty() {
            writeln!(f, "\nFound in this database:")?;
        }
        for finding in &self.findings {
            writeln!(f, "  {:7}  {}", finding.severity, finding.cause)?;
            writeln!(f, "           {}.", finding.remedy)?;
        }
        if !self.notes.is_empty() {
            writeln!(f, "\nGood to know:")?;
        }
        self.notes
            .iter()
            .try_for_each(|note| writeln!(f, "  - {note}"))
    }
}
