//! Step: makes the guard search all partitions for duplicates, until a new filter is built.
//!
//! The step waits for the writers that may still trust the old filter. It blocks no insert.

use crate::service::{
    error::Result,
    inbox::{BYPASSED, Day, GuardState, Inbox, OpenDays, QualifiedName},
    postgres::{
        History, Properties, Session, WaitsFor,
        guard::{Guard, writers},
        sql,
        store::doubled,
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Writers,
    reads_whole_partitions: false,
    history: History::Routine,
};

/// Resets the guard. If a wrong clock has closed today to inserts too early, `reopen` is today's
/// date, and the guard accepts rows for that day again.
pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, reopen: Option<Day>) -> Result<()> {
    let mut guard = Guard::load(session, inbox.name()).await?;
    let attached = guard.parent.attached_days();
    let search_all_partitions = |state: &mut GuardState| {
        state.filter = None;
        state.accept_days(&attached);
    };
    guard.change(session, search_all_partitions).await?;
    writers::wait_for_writers(session, &mut guard).await?;

    // The guard must accept the day in all transactions before the default may choose it.
    if let Some(today) = reopen {
        guard
            .change(session, |state| state.accept_from(today))
            .await?;
        writers::wait_for_writers(session, &mut guard).await?;
        guard.state.open = OpenDays {
            first_open: today,
            last_day: today,
        };
    }

    // A load that finds `BYPASSED` in the sequence records nothing, so request a count before that
    // value is lowered.
    let latest_day = guard.parent.objects.as_ref().and_then(|it| it.latest_day);
    let is_bypassed = latest_day == Some(BYPASSED.into());
    let mut statements = guard.save_sql();
    if is_bypassed {
        statements.push(doubled::request_count_sql(inbox));
    }
    // This commits first, because `setval` survives a rollback.
    session.execute_as(&guard.parent.owner, statements).await?;

    // Lowering the sequence is safe, because no transaction relies on it now. The next filter build
    // waits for those that saw the old value, and raises it to the latest day that has rows. A
    // special value that has arrived during this step stays for the next reset.
    let lower = sql!(
        "select setval({sequence}, {day})
         where {is_bypassed} or pg_sequence_last_value({sequence}) is distinct from {BYPASSED}",
        sequence = guard.names.sequence().quoted(),
        day = guard.state.closed_before.number(),
        is_bypassed,
        BYPASSED,
    );
    session.execute_as(&guard.parent.owner, vec![lower]).await
}

/// Lets the next run build a filter, even if maintenance is paused.
pub(crate) async fn request_filter(session: &mut Session, inbox: &QualifiedName) -> Result<()> {
    let mut guard = Guard::load(session, inbox).await?;
    guard
        .change(session, |state| state.is_filter_requested = true)
        .await
}
