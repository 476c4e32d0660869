//! The shop's messages, which are delivered at least once. The work of a message is a row in the
//! table `work`. That table has no key, so that work which is done twice shows.

use std::sync::Mutex;

use crate::support::{Database, eventually};

/// The number of messages that were processed before the story begins.
const HISTORY: usize = 7_000;

/// A message can be delivered again for this many days, which is less than the retention.
const REDELIVERY_DAYS: usize = 5;

/// A prime, so that redeliveries come from all days.
const STRIDE: usize = 7_919;

pub(crate) struct Messages(Mutex<State>);

struct State {
    /// The messages with lower numbers have been sent.
    next: usize,
    deliveries: usize,
    /// The number of the first message of each day. The history counts as one day.
    first_of_day: Vec<usize>,
}

impl Messages {
    /// Fills the tables with the messages of the last week.
    pub(crate) async fn with_history(database: &Database) -> Self {
        let history = format!(
            "insert into processed_events
             select 'event-' || number, now() - interval '7 days' * number / {HISTORY}
             from generate_series(0, {HISTORY} - 1) as number;
             insert into work select event_id from processed_events;
             analyze processed_events"
        );
        database.execute(&history).await;
        Self(Mutex::new(State {
            next: HISTORY,
            deliveries: 0,
            first_of_day: vec![0],
        }))
    }

    pub(crate) fn begin_day(&self) {
        let mut state = self.0.lock().unwrap();
        let first = state.next;
        state.first_of_day.push(first);
    }

    /// The id of a new message, or every fourth time that of a recent one.
    pub(crate) fn any(&self) -> String {
        let mut state = self.0.lock().unwrap();
        state.deliveries += 1;
        if !state.deliveries.is_multiple_of(4) {
            drop(state);
            return self.fresh();
        }

        let oldest_day = state.first_of_day.len().saturating_sub(REDELIVERY_DAYS);
        let oldest = state.first_of_day[oldest_day];
        let number = oldest + state.deliveries * STRIDE % (state.next - oldest);
        format!("event-{number}")
    }

    /// The id of a new message.
    pub(crate) fn fresh(&self) -> String {
        let mut state = self.0.lock().unwrap();
        state.next += 1;
        format!("event-{}", state.next - 1)
    }

    pub(crate) async fn assert_none_was_doubled(&self, database: &Database) {
        let query = "select array(select event_id from work group by 1 having count(*) > 1)";
        let doubled: Vec<String> = database.value(query).await;
        assert!(doubled.is_empty(), "processed twice: {doubled:?}");
    }

    /// Waits until each message that was sent is processed, and returns their number.
    pub(crate) async fn wait_until_all_are_processed(&self, database: &Database) -> usize {
        let sent = self.0.lock().unwrap().next;
        eventually("the work of every message", async || {
            let query = "select count(distinct event_id) from work";
            let processed: i64 = database.value(query).await;
            (usize::try_from(processed) == Ok(sent)).then_some(())
        })
        .await;
        sent
    }
}
