//! Step: counts the messages that an exposure has doubled, and records their number.
//!
//! The step reads the keys of all days and changes no row of the inbox. It blocks no insert, and
//! is cancelled if a migration waits for it.

use crate::service::{
    error::Result,
    format,
    inbox::Inbox,
    postgres::{
        Event, EventKind, History, Level, Properties, Session, Sql, WaitsFor,
        guard::{Guard, writers},
        scan_limit, sql,
        store::{self, doubled},
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Users,
    reads_whole_days: true,
    // The step writes an event of its own, which has the number.
    history: History::Routine,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    // The count must see the rows of all transactions that wrote during the exposure. The build of
    // the filter waits for them, but it may have failed.
    let mut guard = Guard::load(session, inbox.name()).await?;
    if guard.state.filter.is_none() {
        writers::wait_for_writers(session, &mut guard).await?;
    }

    let query = sql!(
        "select to_json(count(*)) from ({messages}) as doubled",
        messages = doubled_messages_sql(inbox)
    );

    let messages: i64 = scan_limit::fetch_json(session, &inbox.parent, query).await?;

    let statements = vec![
        doubled::save_count_sql(inbox, messages),
        count_event(inbox, messages).insert_sql(),
    ];
    store::write(session, statements).await
}

/// Returns the query that lists each key that is stored in two days, with its first and last day.
///
/// A key with a null is always new, so it is left out. So are the rows of an adopted table that had
/// no unique key, because that table may have had a message twice before inboxd came.
pub(crate) fn doubled_messages_sql(inbox: &Inbox) -> Sql {
    let key = inbox.key.names();
    let mut conditions = vec![sql!("row({key}) is not null", key)];
    if let Some(day) = inbox.first_day_after_keyless_table() {
        conditions.push(sql!("inbox_day >= {day}", day));
    }

    sql!(
        "select {key}, min(inbox_day), max(inbox_day) from {inbox} where {conditions} \
         group by {key} having min(inbox_day) < max(inbox_day)",
        key,
        inbox = inbox.name(),
        conditions = Sql::join(conditions, " and "),
    )
}

fn count_event(inbox: &Inbox, messages: i64) -> Event {
    let name = inbox.name();
    let verb = if messages == 1 { "was" } else { "were" };
    let description = format!(
        "Duplicate detection was interrupted, and {} has {} that {verb} processed twice",
        name.short(),
        format::count(messages, "message")
    );

    let mut event = Event::new(EventKind::Count, Some(name), description);
    if messages > 0 {
        event.level = Level::Warning;
    }
    event
}
