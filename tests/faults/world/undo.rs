//! An operator undoes the adoption, and adopts the table again. Both commands get killed.

use super::*;

const UNDO: &[&str] = &["adopt", "--undo"];
const ADOPT: &[&str] = &["adopt", "--yes", "--retention=8d"];

impl World {
    /// Other faults may refuse or block the undo. If it is not complete, it is cancelled.
    pub(crate) async fn undo_and_adopt(&mut self) {
        self.messages.lock().unwrap().is_adopting = true;
        let delay = self.random.random_range(0..3_000);
        self.kill_after(Duration::from_millis(delay), UNDO).await;
        if self.random.random_ratio(1, 3) {
            self.server.crash();
            self.server.resume();
        }
        if self.random.random_ratio(2, 3) {
            self.kill_after(Duration::from_secs(15), UNDO).await;
        }

        let is_ordinary = "select relkind = 'r' from pg_class where oid = 'inbox'::regclass";
        if self.admin.value(is_ordinary).await {
            let grant = "grant create on schema inboxd_partitions to inboxd";
            self.admin.execute(grant).await;
            self.kill_after(Duration::from_millis(delay / 4), ADOPT)
                .await;
            self.program(ADOPT).run().await.success();
        } else {
            self.kill_after(Duration::from_secs(50), &["adopt", "--undo", "--cancel"])
                .await;
        }
        // The undo has dropped days without their rows, and the check of the work shows that.
        self.partitions.clear();
        self.run().await;
        self.messages.lock().unwrap().is_adopting = false;
    }

    async fn kill_after(&mut self, time: Duration, command: &[&str]) {
        let output = tokio::time::timeout(time, self.program(command).run()).await;
        let outcome = output.map_or(format!("killed after {time:?}"), |output| {
            assert!(!output.stderr.contains("panicked"), "{output:?}");
            let last_line = output.stderr.lines().last().unwrap_or_default();
            format!("{:?}, {last_line}", output.code)
        });
        self.note(format!("  {}: {outcome}", command.join(" ")));
        // The server completes the last statement of a program that was killed.
        let ended = "select from pg_stat_activity having every(application_name <> 'inboxd')";
        self.admin.wait_for(ended).await;
    }
}
