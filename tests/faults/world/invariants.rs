//! The checks after each run, at the end, and all the time.

use super::*;
use crate::support::filter::check_filter;

const REMOVAL_DELAY: TimeDelta = TimeDelta::hours(24);

impl World {
    /// Partitions leave only after their retention and the removal delay.
    pub(super) async fn check(&mut self) {
        let mut partitions = partitions(&self.admin).await;
        // A detach that was begun is ended also while the clocks differ.
        let leaving = "select coalesce(max(inhrelid::regclass::text), '') from pg_inherits
                       where inhdetachpending";
        partitions.remove(&self.admin.value::<String>(leaving).await);
        let delay = if self.was_far_ahead {
            TimeDelta::zero()
        } else {
            REMOVAL_DELAY
        };
        for (name, end) in self
            .partitions
            .iter()
            .filter(|(name, _)| !partitions.contains_key(*name))
        {
            let expired_for = self.now - TimeDelta::days(self.retention_days) - *end;
            assert!(
                expired_for >= delay,
                "{name} was removed {expired_for} after it had expired"
            );
            assert!(
                self.host_clock_error.is_zero(),
                "{name} was removed while the clocks differed"
            );
        }
        // It may be detached for as long as a reader keeps it from being attached again.
        if let Some(held) = &self.held {
            let exists = format!("select count(*) = 1 from pg_class where relname = '{held}'");
            assert!(
                self.admin.value::<bool>(&exists).await,
                "{held} was dropped while on hold"
            );
        }
        self.partitions = partitions;
        // Only a failed check ends such a task early.
        let failed = self.background.iter().position(JoinHandle::is_finished);
        if let Some(task) = failed {
            self.background.swap_remove(task).await.unwrap();
        }
    }

    /// The filter has each key of the partitions that it covers, and no rebuild begins with an
    /// empty one.
    pub(super) async fn check_filter(&mut self) {
        let Some(coverage) = check_filter(&self.admin).await else {
            return;
        };
        let is_rebuilding = coverage.until < self.filter_until;
        assert!(
            coverage.has_oldest_partition || !is_rebuilding,
            "a rebuild has installed a filter without the oldest partition: {coverage:?}"
        );
        self.filter_until = coverage.until;
    }

    /// A partition that a person has detached lets duplicates in, and the warning about them
    /// outlasts them. It must not count more than the messages that were in fact processed twice.
    async fn acknowledge_doubled_messages(&self, processed_twice: usize) {
        let status = self.command(&["status", "--json"]).await.json();
        let reported = status["inboxes"][0]["doubled_messages"].as_u64().unwrap();
        assert!(reported <= processed_twice as u64, "{status}");
        if reported > 0 {
            self.note(format!("{reported} doubled messages are acknowledged"));
            self.command(&["acknowledge", "--doubled"]).await.success();
        }
    }

    /// Each message was processed once, expired partitions are gone, and the inbox is healthy.
    pub(super) async fn finish(mut self) {
        self.messages.lock().unwrap().ended = true;
        for task in self.background.drain(..) {
            task.await.unwrap();
        }
        let twice = "select message_id, string_agg(at::text, ' and ' order by at) from work
                     group by message_id having count(*) > 1";
        let twice: Vec<(Uuid, String)> = sqlx::query_as(twice)
            .fetch_all(&self.admin.pool)
            .await
            .unwrap();
        let worked: i64 = self
            .admin
            .value("select count(distinct message_id) from work")
            .await;
        let (created, acknowledged) = {
            let messages = self.messages.lock().unwrap();
            let unexplained: Vec<_> = twice
                .iter()
                .filter(|(id, _)| !messages.forgotten.contains(id))
                .collect();
            assert!(
                unexplained.is_empty(),
                "{} messages were processed twice: {unexplained:?}",
                unexplained.len()
            );
            (messages.created, messages.acknowledged)
        };
        assert_eq!(
            usize::try_from(worked).unwrap(),
            created,
            "messages were lost"
        );
        let first = *partitions(&self.admin).await.values().min().unwrap();
        // A partition that was closed by a clock far ahead is kept for that much longer.
        let margin = TimeDelta::days(if self.was_far_ahead { 50 } else { 1 });
        let expected = self.now - TimeDelta::days(self.retention_days) - REMOVAL_DELAY - margin;
        assert!(
            first >= expected,
            "a partition that ended on {first} was not removed"
        );
        self.acknowledge_doubled_messages(twice.len()).await;
        if self.was_far_ahead {
            // This fails if the wrong clock has closed no partition.
            self.command(&["acknowledge", "--clock"]).await;
        }
        let status = self.command(&["status"]).await;
        assert_eq!(status.code, Some(0), "{}{}", status.stdout, status.stderr);
        self.note(format!("{created} messages, {acknowledged} deliveries"));
    }
}

/// Panics when a consumer waits for a statement that should block nobody. The length of the other
/// waits depends on the machine's load, so `guard::lock_timeouts` checks their limit instead.
pub(super) async fn watch(database: Database, messages: Arc<Mutex<Messages>>) {
    while !messages.lock().unwrap().ended {
        // The query fails while the server is down.
        let mut found = blockers(&database).await.unwrap_or_default();
        found.retain(|it| !locks_one_message(it) && !locks_one_partition(it));
        // PostgreSQL locks a table while a vacuum truncates it.
        found.retain(|it| !it.starts_with("autovacuum:"));
        // An adoption and an undo take short locks on the table, and on the rows they move.
        let is_adopting = messages.lock().unwrap().is_adopting;
        assert!(
            found.is_empty() || is_adopting,
            "an insert waits for {found:?}"
        );
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
}

/// The test insert and `inboxd message --forget` lock one message, as another delivery of it would.
fn locks_one_message(statement: &str) -> bool {
    let forgets = statement.contains("pg_try_advisory_xact_lock(")
        && statement.contains(r#"delete from "public"."inbox" "#);
    forgets || statement.contains("-- test_insert:")
}

/// The trigger of a retention hold comes and goes under a short lock on its partition. A concurrent
/// detach ends with such a lock too, which an insert with an older snapshot can meet.
fn locks_one_partition(statement: &str) -> bool {
    let ends_detach = statement.contains(" detach partition ")
        && (statement.contains(r#"" concurrently"#) || statement.contains(r#"" finalize"#));
    ends_detach
        || statement.contains("create or replace trigger inboxd_hold ")
        || statement.contains("drop trigger if exists inboxd_hold ")
}
