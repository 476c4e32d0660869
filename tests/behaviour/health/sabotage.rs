//! Changes by hand, judged by a real consumer. Whenever it gets a wrong answer or an error, the
//! health status is failing, and the remedy works as it is printed.
//!
//! The changes are in `sabotage/*.sql`, one in each paragraph. `{today}` and `{yesterday}` are
//! partitions. A change whose remedy is not a command is followed by `-- undo:` and a statement.
//! No remedy removes an object of the user. It must name the object if that is called `mine`.
//! A change is also tried on a UUIDv7 inbox, unless it begins with `-- guard only`.

use serde_json::Value;
use sqlx::{AssertSqlSafe, ConnectOptions};

use crate::support::{
    Database, Output, inboxd,
    scenario::{GUARDED, Scenario, UUIDV7, insert_id, later_message_id},
};

/// Roles belong to the server, so each change begins with this.
const RESET_ROLES: &str = "alter role worker login inherit connection limit -1;
    alter role worker reset all; alter role all reset all; grant consumers to worker";

/// A copy of an inbox with messages 10 to 19, 20 to 29 and 30 to 39 on its three days.
struct Victim<'a> {
    scenario: &'a Scenario,
    database: Database,
    rounds: u32,
    /// The commands that have acknowledged a loss.
    acknowledged: String,
}

/// The insert of a message whose id is from the day of its first delivery.
fn insert(number: u32) -> String {
    let day_number = (number / 10).min(3);
    insert_id(later_message_id(day_number - 1, number))
}

async fn original(mode: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    let roles = "create role consumers; create role worker login in role consumers;
        create role other role app; grant create on schema public to other;
        create function swallow() returns trigger language plpgsql as 'begin return null; end';
        create function pass() returns trigger language plpgsql as 'begin return new; end';
        create function refuse() returns trigger language plpgsql as 'begin raise ''no''; end'";
    scenario.admin.execute(roles).await;
    scenario
        .ok(&["init", mode, "--consumer-roles=consumers", "--ahead=1"])
        .await;
    for day_number in 1..=3 {
        scenario.live_days((day_number > 1).into()).await;
        let messages = Vec::from_iter((day_number * 10..day_number * 10 + 10).map(insert));
        scenario.app.execute(&messages.join(";")).await;
    }
    scenario.app.pool.close().await;
    scenario.admin.pool.close().await;
    scenario
}

fn changes(file: &str, mode: &str) -> Vec<String> {
    let file = file
        .replace("{today}", "inbox_2027_03_03")
        .replace("{yesterday}", "inbox_2027_03_02")
        .replace("{filter}", "inbox_filter_3");
    // The first paragraph describes the file.
    file.split("\n\n")
        .skip(1)
        .filter(|change| mode == GUARDED || !change.starts_with("-- guard only"))
        .map(str::to_owned)
        .collect()
}

/// Runs statements in a new session, as `psql -c` does.
async fn execute(database: &Database, sql: &str) -> sqlx::Result<u64> {
    let mut session = database.options.connect().await?;
    let statements = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
    Ok(statements.execute(&mut session).await?.rows_affected())
}

impl<'a> Victim<'a> {
    async fn new(scenario: &'a Scenario) -> Self {
        let admin = Database::on_port(scenario.server.port, "template1");
        for statement in [
            RESET_ROLES,
            "drop database if exists shop (force)",
            "create database shop template postgres owner app",
        ] {
            admin.execute(statement).await;
        }
        let database = Database::on_port(scenario.server.port, "shop");
        Self {
            scenario,
            database,
            rounds: 0,
            acknowledged: String::new(),
        }
    }

    /// The oracle: sends a new message twice, and duplicates of today and of both earlier days.
    async fn consume(&mut self) -> Result<(), String> {
        self.rounds += 1;
        let stored = [3, 2, 1]
            .into_iter()
            .filter(|day_number| {
                !self
                    .acknowledged
                    .contains(&format!("2027-03-0{day_number}"))
            })
            .map(|day_number| (day_number * 10, 0));
        let consumer = self.database.as_role("worker");
        let mut session = consumer
            .options
            .connect()
            .await
            .map_err(|error| error.to_string())?;
        for (first, expected) in [(100, 1), (100, 0)].into_iter().chain(stored) {
            let number = first + self.rounds;
            let statement = sqlx::raw_sql(AssertSqlSafe(insert(number)));
            let rows = statement
                .execute(&mut session)
                .await
                .map(|done| done.rows_affected());
            if rows.as_ref().ok() != Some(&expected) {
                return Err(format!("message {number}: {rows:?}"));
            }
        }
        Ok(())
    }

    async fn inboxd(&self, arguments: &[&str]) -> Output {
        let program = inboxd(&self.database.as_role("app"), arguments);
        program.clock(&self.scenario.server.clock).run().await
    }

    /// Executes everything that the remedies have in backticks.
    async fn follow_remedies(&mut self, status: &Value) -> Result<(), String> {
        let problems = status["problems"].as_array().unwrap();
        let remedies = problems
            .iter()
            .filter_map(|problem| problem["remedy"].as_str());
        for command in remedies.flat_map(|remedy| remedy.split('`').skip(1).step_by(2)) {
            if ["drop ", "disable "]
                .iter()
                .any(|word| command.contains(word))
            {
                return Err(format!("a remedy can do harm: {command}"));
            } else if let Some(arguments) = command.strip_prefix("inboxd ") {
                self.acknowledged
                    .extend(arguments.strip_prefix("acknowledge"));
                self.inboxd(&Vec::from_iter(arguments.split(' '))).await;
            } else {
                let result = execute(&self.database, command).await;
                result.map_err(|error| format!("{command}: {error}"))?;
            }
        }
        Ok(())
    }

    async fn has_doubled_messages(&self) -> bool {
        let doubled = "select from inbox group by message_id having count(*) > 1";
        execute(&self.database, doubled).await.unwrap() > 0
    }

    /// Whatever the consumer has doubled must have been reported. Returns the status afterwards.
    async fn acknowledge_doubled_messages(&mut self) -> Result<Value, String> {
        let mut status = self.inboxd(&["run", "--json"]).await.json()["status"].take();
        if status["problems"][0]["kind"] == "doubled_messages" {
            self.follow_remedies(&status).await?;
            status = self.inboxd(&["status", "--json"]).await.json();
        }
        if !self.acknowledged.contains("--doubled") {
            return Err(format!("doubled messages were not reported: {status}"));
        }
        Ok(status)
    }

    async fn suffer(&mut self, change: &str) -> Result<(), String> {
        let (change, undo) = change.split_once("-- undo:").unwrap_or((change, ""));
        let service = self.scenario.serve_on(&self.database).await;
        // It must not repair anything before the consumer and `inboxd status` have seen it.
        service.signal("STOP");
        execute(&self.database, change)
            .await
            .map_err(|error| error.to_string())?;
        let harm = self
            .consume()
            .await
            .err()
            .ok_or("the consumer has noticed nothing")?;
        self.database.wait_for_statistics().await;
        let status = self.inboxd(&["status"]).await;
        if status.code != Some(2) {
            return Err(format!("{harm}, but the status is {}", status.stdout));
        }

        let now = self.scenario.server.clock.now();
        service.signal("CONT");
        let mut status = service.status_after("/observed_at", now).await;
        if status["status"] != "healthy" {
            let health = service.send("GET", "/healthz").await.status();
            if health != 503 {
                self.consume()
                    .await
                    .map_err(|harm| format!("{harm}, but /healthz is {health}"))?;
            }
            // A run that is still at work would outdate the remedies.
            drop(service);
            status = self.inboxd(&["status", "--json"]).await.json();
            let problems = status["problems"].to_string();
            if undo.contains("mine") && !problems.contains("mine") {
                return Err(format!("the object is not named: {problems}"));
            }
            self.follow_remedies(&status).await?;
            execute(&self.database, undo).await.unwrap();
            if problems.contains("the next maintenance run replaces") {
                self.inboxd(&["run"]).await;
            }
            status = self.inboxd(&["status", "--json"]).await.json();
        }
        if self.has_doubled_messages().await {
            status = self.acknowledge_doubled_messages().await?;
        }
        match (self.consume().await, &status["problems"]) {
            (Ok(()), _) if status["status"] == "healthy" => Ok(()),
            (result, problems) => Err(format!("in the end: {result:?}, {problems}")),
        }
    }

    async fn tolerate(&mut self, change: &str) -> Result<(), String> {
        execute(&self.database, change)
            .await
            .map_err(|error| error.to_string())?;
        let status = self.inboxd(&["status"]).await;
        let run = self.inboxd(&["run"]).await;
        let alarms = "select from inboxd.events where level <> 'info'";
        match (status.code, execute(&self.database, alarms).await.unwrap()) {
            (Some(0), 0) => self.consume().await,
            _ => Err(status.stdout + &run.stdout),
        }
    }
}

/// Tries all changes of a file, and reports all that went wrong.
async fn try_all(
    file: &str,
    mode: &str,
    at_least: usize,
    attempt: impl AsyncFn(&mut Victim, &str) -> Result<(), String>,
) {
    let (scenario, changes, mut failures) =
        (original(mode).await, changes(file, mode), String::new());
    assert!(changes.len() >= at_least, "{}", changes.len());
    for change in changes {
        if let Err(failure) = attempt(&mut Victim::new(&scenario).await, &change).await {
            failures += &format!("\n{change}\n  -> {failure}\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

async fn try_harmful(file: &str) {
    try_all(file, GUARDED, 13, async |victim, change| {
        victim.suffer(change).await
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn harm_to_the_parent_is_failing_until_it_is_repaired_or_remedied() {
    try_harmful(include_str!("sabotage/parent.sql")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn harm_to_one_partition_is_failing_until_it_is_repaired_or_remedied() {
    try_harmful(include_str!("sabotage/partition.sql")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn harm_to_our_objects_is_failing_until_it_is_repaired_or_remedied() {
    try_harmful(include_str!("sabotage/objects.sql")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn harm_to_roles_and_settings_is_failing_until_it_is_remedied() {
    try_harmful(include_str!("sabotage/access.sql")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn harmless_changes_raise_nothing() {
    let file = include_str!("sabotage/harmless.sql");
    for mode in [GUARDED, UUIDV7] {
        try_all(file, mode, 15, async |victim, change| {
            victim.tolerate(change).await
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn harm_to_a_uuidv7_inbox_is_failing_until_it_is_repaired_or_remedied() {
    let files = [
        include_str!("sabotage/parent.sql"),
        include_str!("sabotage/partition.sql"),
        include_str!("sabotage/access.sql"),
        include_str!("sabotage/uuidv7.sql"),
    ];
    // Each file's description becomes a comment after the last change of the file before it.
    try_all(&files.concat(), UUIDV7, 30, async |victim, change| {
        victim.suffer(change).await
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dump_and_restore_raises_nothing() {
    let scenario = original(GUARDED).await;
    let mut victim = Victim::new(&scenario).await;
    let dump = victim.database.dump(&[]).await;
    victim.database = scenario.server.database().await;
    victim.database.psql(&dump).await.unwrap();
    assert_eq!(victim.tolerate("").await, Ok(()));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_promotion_raises_nothing() {
    let scenario = original(GUARDED).await;
    let mut victim = Victim::new(&scenario).await;
    let standby = scenario.server.standby();
    standby.promote();
    victim.database = Database::on_port(standby.port, "shop");
    assert_eq!(victim.tolerate("").await, Ok(()));
}
