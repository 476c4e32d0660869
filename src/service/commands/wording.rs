//! The parts of a command's texts that several commands share. Each command words its effect and
//! its result once, in its own file, for the command line, the API and the web UI.

use std::fmt;

use crate::service::inbox::QualifiedName;

/// What a command does, for `--help` and for the dialog of its button.
pub(crate) struct Description {
    /// One sentence, without its full stop.
    pub(crate) summary: &'static str,
    pub(crate) effect: &'static str,
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.\n\n{}", self.summary, self.effect)
    }
}

/// The result of a command that has nothing to report but the inbox that it has changed.
pub(crate) struct Done {
    pub(crate) inbox: QualifiedName,
    pub(crate) text: String,
}

impl Done {
    pub(super) fn new(inbox: &QualifiedName, text: String) -> Self {
        Self {
            inbox: inbox.clone(),
            text,
        }
    }
}

/// Writes the line that names the earlier reason for a hold or a pause, if one has been replaced.
pub(super) fn write_replaced_reason(
    f: &mut fmt::Formatter<'_>,
    reason: Option<&str>,
) -> fmt::Result {
    let Some(reason) = reason else {
        return Ok(());
    };
    let marks = ["postgres://", "postgresql://", "password="];
    let may_have_password = marks.iter().any(|mark| reason.contains(mark));
    let shown = if may_have_password { "…" } else { reason };
    // The reason is untrusted, and this format escapes its control characters.
    write!(
        f,
        "\nYour reason replaces the earlier one, which was {shown:?}."
    )
}
