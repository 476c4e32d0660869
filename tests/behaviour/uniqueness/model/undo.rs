//! The model's way back to an ordinary table, and from there to an inbox again.

use super::*;

impl World<'_> {
    /// An undo that is refused or killed leaves an inbox, with which the model goes on.
    pub(super) async fn undo(&mut self, time_limit: Duration) {
        self.run("app").await;
        let (app, clock) = (self.database.as_role("app"), &self.server.clock);
        // A row that has moved counts from now, even if the clock was further ahead before.
        let now = clock.now();
        self.processed
            .values_mut()
            .for_each(|at| *at = now.min(*at));
        let before = self.remembered().await;
        let undo = inboxd(&app, &["adopt", "--inbox=inbox", "--undo"])
            .clock(clock)
            .run();
        if let Ok(output) = tokio::time::timeout(time_limit, undo).await {
            let is_refused = output.stderr.contains("after these changes")
                || self.partition_removed
                    && output
                        .stderr
                        .contains("no partition that could take all rows");
            assert!(output.code == Some(0) || is_refused, "{output:?}");
        }
        self.database.wait_for_end_of_inboxd().await;
        assert_eq!(self.remembered().await, before);

        if self.database.is_inbox_ordinary().await {
            let ids = Vec::from_iter(before.into_iter().take(20).chain([Uuid::new_v4()]));
            self.deliver(Style::Skip, &ids).await;
            let adopt = inboxd(
                &app,
                &["adopt", "--inbox=inbox", "--yes", "--retention=10d"],
            );
            adopt.clock(clock).run().await.success();
        }
    }

    pub(super) async fn cancel_undo(&mut self) {
        let pinned = r#"select count(*) > 0 from pg_description, pg_trigger
            where objoid = tgfoid and description ~ '"is_pinned":true'"#;
        if self.database.value(pinned).await {
            let cancel = inboxd(
                &self.database,
                &["adopt", "--inbox=inbox", "--undo", "--cancel"],
            );
            cancel.clock(&self.server.clock).run().await;
            assert!(!self.database.value::<bool>(pinned).await);
            self.run("app").await;
        }
    }
}
