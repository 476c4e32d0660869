//! Step: counts the messages that a gap or a restore has doubled, and records their number.
//!
//! The step reads the keys of all partitions and changes no row of the inbox. It blocks no insert,
//! and is cancelled if a migration waits for it.

use crate::service::{
    error::Result,
    format,
    inbox::{Day, Inbox},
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
    reads_whole_partitions: true,
    // The step writes an event of its own, which has the number.
    history: History::Routine,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    // The count must see the rows of all transactions that wrote during the deduplication gap. The
    // build of the filter waits for them, but it may have failed.
    let mut guard = Guard::load_state(session, inbox).await?;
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
        doubled::cancel_count_sql(inbox),
        count_event(inbox, messages).insert_sql(),
    ];
    store::write(session, statements).await
}

/// Returns the query that lists each key that is stored twice, with its first and last day.
///
/// A key with a null is always new, so it is left out. So are the original rows of an adopted table
/// that had no unique key, because that table may have had a message twice before inboxd came.
pub(crate) fn doubled_messages_sql(inbox: &Inbox) -> Sql {
    let key = inbox.key.names();
    let mut is_compared = sql!("row({key}) is not null", key);
    let mut is_doubled = sql!("count(*) > 1");
    if let Some((day, later_tables)) = keyless_part(inbox) {
        let is_new = if later_tables.is_empty() {
            sql!("inbox_day >= {day}", day)
        } else {
            sql!(
                "(inbox_day >= {day} or tableoid in ({later_tables}))",
                day,
                later_tables
            )
        };
        is_compared = Sql::join([is_compared, is_new], " and ");
        is_doubled = sql!("{is_doubled} and max(inbox_day) >= {day}", is_doubled, day);
    }

    sql!(
        "select {key}, min(inbox_day), max(inbox_day) from {inbox} where {is_compared} \
         group by {key} having {is_doubled}",
        key,
        inbox = inbox.name(),
        is_compared,
        is_doubled,
    )
}

/// For an adopted table without a unique key, returns the first day after it, and the oids of the
/// tables that were attached beneath it after the adoption.
fn keyless_part(inbox: &Inbox) -> Option<(Day, Vec<u32>)> {
    let keyless = inbox.keyless_table()?;
    let end = keyless.range()?.to.instant()?;

    let parent = &inbox.parent;
    let later_tables = parent
        .attachments
        .iter()
        .filter(|table| table.partition == keyless.oid && !parent.has_guarded_from_start(table))
        .map(|table| table.oid);
    Some((Day::containing(end), later_tables.collect()))
}

fn count_event(inbox: &Inbox, messages: i64) -> Event {
    let name = inbox.name();
    let verb = if messages == 1 { "was" } else { "were" };
    let description = format!(
        "Duplicate detection was interrupted. As far as a count can tell, {} has {} that {verb} \
         processed twice",
        name.short(),
        format::count(messages, "message")
    );

    let mut event = Event::new(EventKind::Count, Some(name), description);
    if messages > 0 {
        event.level = Level::Warning;
    }
    event
}
