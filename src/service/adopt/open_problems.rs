//! The problems that `inboxd unmanage` and an undo stop reporting, without having cured them.

use crate::service::{
    format,
    health::{ProblemKind, check::Checker},
    run::Context,
};

/// Checks the inbox to which the context is limited, and describes each of its problems in a line.
/// The remedies are left out, because their commands work only on an inbox.
pub(crate) async fn find(checker: &mut Checker, context: &Context) -> Vec<String> {
    let snapshot = checker.snapshot(context).await;
    let mut lines = Vec::new();
    for mut problem in snapshot.problems {
        // A check that has failed must not look like one that has found nothing.
        let concerns_inbox = snapshot.stale || !problem.inboxes.is_empty();
        if concerns_inbox && problem.kind != ProblemKind::UnfinishedUndo {
            problem.hide_values();
            let text = format!("{}. {}", problem.summary, problem.detail.replace('\n', " "));
            lines.push(format::one_line(text.trim_end()));
        }
    }
    lines
}

/// A sentence for each problem, for the output or the history. Each begins with `separator`.
pub(crate) fn describe(problems: &[String], separator: &str) -> String {
    let sentence = |problem| format!("{separator}inboxd stops reporting this problem: {problem}");
    problems.iter().map(sentence).collect()
}
