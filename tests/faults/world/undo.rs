//! An operator undoes the adoption, and adopts the table again. Both commands get killed.

use super::*;

const UNDO: &[&str] = &["adopt", "--inbox=inbox", "--undo"];
const CANCEL: &[&str] = &["adopt", "--inbox=inbox", "--undo", "--cancel"];

/// The errors that other faults cause: a refusal, a view of a partition, a missing partition, and a
/// transaction that outlasts each attempt to lock the partition of a released hold.
const EXCUSES: [&str; 4] = [
    "after these changes",
    "(2BP01)",
    "no partition that could take all rows",
    "remove the trigger of the released hold",
];

impl World {
    /// Other faults may refuse or block the undo. If it is not complete, it is cancelled.
    pub(crate) async fn undo_and_adopt(&mut self) {
        self.messages.lock().unwrap().is_adopting = true;
        if self.held.is_some() {
            self.hold_or_release().await;
        }
        let delay = self.random.random_range(0..3_000);
        self.kill_after(Duration::from_millis(delay), UNDO).await;
        if self.random.random_ratio(1, 3) {
            self.server.crash();
            self.server.resume();
        }
        if self.random.random_ratio(2, 3) {
            self.kill_after(Duration::from_secs(15), UNDO).await;
        }

        if self.admin.is_inbox_ordinary().await {
            self.admin.execute(faults::GRANT_CREATE).await;
            let retention = format!("--retention={}d", self.retention_days);
            let adopt = ["adopt", "--inbox=inbox", "--yes", &retention];
            self.kill_after(Duration::from_millis(delay / 4), &adopt)
                .await;
            self.program(&adopt).run().await.success();
            self.follow_guard().await;
        } else {
            self.kill_after(Duration::from_secs(50), CANCEL).await;
        }
        // The undo has dropped partitions without their rows, and the check of the work shows that.
        self.partitions.clear();
        self.run().await;
        self.messages.lock().unwrap().is_adopting = false;
    }

    /// Lets the checks and the faults find the inbox's objects without their schema. An adoption
    /// chooses another schema if a retention hold has left its saved rows in the former one.
    async fn follow_guard(&mut self) {
        let schema = "select pronamespace::regnamespace::text
            from pg_trigger join pg_proc on pg_proc.oid = tgfoid
            where tgrelid = 'inbox'::regclass and tgname = 'inboxd_guard'";
        self.schema = self.admin.value(schema).await;
        self.note(format!("  the partitions are in {}", self.schema));
        let search = format!(
            "alter role postgres set search_path = public, {}",
            self.schema
        );
        self.admin.execute(&search).await;
        // Only new sessions get that setting.
        self.admin = Database::at(&self.admin.url);
    }

    async fn kill_after(&mut self, time: Duration, command: &[&str]) {
        let output = tokio::time::timeout(time, self.program(command).run()).await;
        let outcome = output.map_or(format!("killed after {time:?}"), |output| {
            let is_excused = EXCUSES.iter().any(|text| output.stderr.contains(text));
            assert!(
                output.code == Some(0) || is_excused || command == CANCEL,
                "{output:?}"
            );
            let mut lines = output.stderr.lines();
            let refusal = lines.clone().find(|line| line.contains("CHANGE"));
            let last_line = refusal.or(lines.next_back()).unwrap_or_default();
            format!("{:?}, {last_line}", output.code)
        });
        self.note(format!("  {}: {outcome}", command.join(" ")));
        // The server completes the last statement of a program that was killed.
        let is_busy = "select count(*) > 0 from pg_stat_activity where application_name = 'inboxd'";
        for _ in 0..1_000 {
            if !self.admin.value::<bool>(is_busy).await {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("a session of inboxd has not ended");
    }
}
