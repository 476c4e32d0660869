//! Applies an operation to an ordinary table and to an inbox while consumers work, and compares the
//! outcomes. Tests import all of this module, including what it imports itself.
//!
//! The operations come from a file, one in each paragraph. `$` begins a shell command, and
//! `{partition}` is the first partition or the ordinary table. These lines can follow an operation:
//!
//! - `-- refused: TEXT` or `-- problems: KIND`, if the inbox differs from the ordinary table;
//! - `-- refused only by: 14, 15` or `-- needs version: 15`, if versions of PostgreSQL differ;
//! - `-- concurrent`, if it would wait for transactions with older snapshots.

pub(crate) use std::collections::BTreeSet;

pub(crate) use serde_json::Value;

pub(crate) use super::{
    Database, Output,
    consumer::ISOLATION_LEVELS,
    inboxd,
    scenario::{Scenario, attempt_on},
    succeeded,
    traffic::{CREATE_WORK, Traffic, deliver_all, delivery, doubled, usual_claim},
};

/// The messages before this one are stored, a third of them on each of three days.
pub(crate) const STORED: u32 = 600;

pub(crate) const ORDINARY: &str = "create table inbox (message_id uuid primary key,
    topic varchar(255) not null, processed_at timestamptz default now())";

/// An inbox with two closed partitions.
pub(crate) async fn three_days(scenario: Scenario) -> Scenario {
    scenario.app.execute(CREATE_WORK).await;
    scenario.ok(&["init", "--ahead=2"]).await;
    for day_number in 0..3 {
        scenario.live_days((day_number > 0).into()).await;
        let messages = day_number * STORED / 3..(day_number + 1) * STORED / 3;
        deliver_all(&scenario.app, usual_claim, messages)
            .await
            .unwrap();
    }
    scenario
}

/// A database with an inbox or with the ordinary table.
pub(crate) struct Subject<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) admin: Database,
    pub(crate) app: Database,
    pub(crate) is_inbox: bool,
}

/// What has gone wrong with an operation.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) error: Option<String>,
    pub(crate) consumer_errors: BTreeSet<String>,
    /// The stored messages that the table no longer has.
    pub(crate) removed: i64,
    pub(crate) doubled: Vec<i32>,
    pub(crate) lost: Vec<u32>,
}

/// A server with the templates `postgres`, which has the inbox, and `ordinary`.
pub(crate) async fn templates() -> Scenario {
    let scenario = three_days(Scenario::empty().await).await;
    scenario
        .admin
        .execute("create database ordinary owner app")
        .await;
    let ordinary = Database::on_port(scenario.server.port, "ordinary").as_role("app");
    ordinary
        .execute(&format!("{ORDINARY}; {CREATE_WORK}"))
        .await;
    deliver_all(&ordinary, usual_claim, 0..STORED)
        .await
        .unwrap();
    for database in [&ordinary, &scenario.app, &scenario.admin] {
        database.pool.close().await;
    }
    scenario
}

impl<'a> Subject<'a> {
    pub(crate) async fn copy(scenario: &'a Scenario, template: &str, name: &str) -> Self {
        let server = Database::on_port(scenario.server.port, "template1");
        server
            .execute(&format!("drop database if exists {name} (force)"))
            .await;
        server
            .execute(&format!(
                "create database {name} template {template} owner app"
            ))
            .await;
        let admin = Database::on_port(scenario.server.port, name);
        Self {
            scenario,
            app: admin.as_role("app"),
            admin,
            is_inbox: template == "postgres",
        }
    }

    pub(crate) async fn inboxd(&self, arguments: &[&str]) -> Output {
        let program = inboxd(&self.app, arguments);
        program.clock(&self.scenario.server.clock).run().await
    }

    pub(crate) async fn problems(&self) -> Vec<Value> {
        let status = self.inboxd(&["status", "--json"]).await.json();
        status["problems"].as_array().unwrap().clone()
    }

    /// Executes everything that the remedies have in backticks, as it is printed.
    pub(crate) async fn follow_remedies(&self, problems: &[Value]) {
        let remedies = problems
            .iter()
            .filter_map(|problem| problem["remedy"].as_str());
        for command in remedies.flat_map(|remedy| remedy.split('`').skip(1).step_by(2)) {
            if command.starts_with("inboxd ") {
                let variables = [("DATABASE_URL", &*self.app.url)];
                succeeded(self.scenario.shell(command, &variables).await);
            } else {
                self.admin.psql(command).await.unwrap();
            }
        }
    }

    pub(crate) async fn execute(&self, operation: &str) -> Result<(), String> {
        let partition = if self.is_inbox {
            "inboxd_partitions.inbox_2027_03_01"
        } else {
            "inbox"
        };
        let operation = operation.replace("{partition}", partition);
        let Some(script) = operation.strip_prefix("$ ") else {
            return self.app.psql(&operation).await.map(drop);
        };
        let script = script.split("\n--").next().unwrap();
        // pg_repack takes no URL.
        let port = self.scenario.server.port.to_string();
        let variables = [
            ("DB", &*self.admin.url),
            ("PGHOST", "127.0.0.1"),
            ("PGPORT", &port),
            ("PGUSER", "postgres"),
            ("PGDATABASE", self.admin.name()),
        ];
        let output = self.scenario.shell(script, &variables).await;
        let errors = String::from_utf8_lossy(&output.stderr).into();
        output.status.success().then_some(()).ok_or(errors)
    }

    /// Returns the outcome, and the kinds of the problems that the health check found at once.
    pub(crate) async fn undergo(&self, operation: &str) -> (Outcome, Vec<String>) {
        let traffic = Traffic::start(&self.app, usual_claim, STORED).await;
        let mut snapshots = Vec::new();
        for level in ISOLATION_LEVELS
            .iter()
            .filter(|_| !operation.contains("-- concurrent"))
        {
            let mut session = self.app.connect().await;
            let begin = format!("begin isolation level {level}; select");
            attempt_on(&mut session, &begin).await.unwrap();
            snapshots.push(session);
        }
        let mut error = self.execute(operation).await.err();
        // A statement must be repeated if a consumer moves one of its rows in that moment.
        for _ in 0..10 {
            let collisions = ["moved to another partition", "deadlock detected"];
            if collisions
                .iter()
                .any(|text| error.as_ref().is_some_and(|error| error.contains(text)))
            {
                error = self.execute(operation).await.err();
            }
        }
        // These transactions are older than the operation, and deliver messages of a closed
        // partition. They may fail with 40001. If they accept their message, it shows as doubled.
        for (number, mut session) in (0..).zip(snapshots) {
            let sql = format!("{}; commit", delivery(usual_claim, number));
            let _ = attempt_on(&mut session, &sql).await;
        }
        let problems = if self.is_inbox {
            self.problems().await
        } else {
            Vec::new()
        };
        self.follow_remedies(&problems).await;
        let log = traffic.stop().await;
        let removed = format!(
            "select count(*) from generate_series(0, {STORED} - 1) as n
             where md5(n::text)::uuid not in (select message_id from inbox)"
        );
        let outcome = Outcome {
            error,
            removed: self.admin.value(&removed).await,
            doubled: doubled(&self.admin).await,
            lost: log.lost(&self.admin).await,
            consumer_errors: log.errors,
        };
        let kind = |problem: &Value| problem["kind"].as_str().unwrap().to_owned();
        (outcome, problems.iter().map(kind).collect())
    }

    /// The next run works, and then every stored message is a duplicate.
    pub(crate) async fn assert_goes_on(&self, context: &str) {
        let run = self.inboxd(&["run", "--json"]).await;
        assert_eq!(
            (run.code, run.failures()),
            (Some(0), vec![]),
            "{context}: {run:?}"
        );
        let again = deliver_all(&self.app, usual_claim, 0..STORED).await;
        assert_eq!(again, Ok(0), "{context}");
    }
}

pub(crate) async fn compare(file: &str, count: usize) {
    let scenario = templates().await;
    // The first paragraph describes the file.
    let operations = Vec::from_iter(file.split("\n\n").skip(1));
    assert_eq!(operations.len(), count);
    // The templates must have no open connection while they are copied.
    let server = Database::on_port(scenario.server.port, "template1");
    let version = server.major_version().await.to_string();
    for operation in operations {
        let note = |label| {
            operation
                .split_once(label)
                .and_then(|(_, rest)| rest.lines().next())
        };
        if let Some(since) = note("-- needs version: ")
            && server.lacks(operation, since.parse().unwrap()).await
        {
            continue;
        }
        let ordinary = Subject::copy(&scenario, "ordinary", "left_side").await;
        let inbox = Subject::copy(&scenario, "postgres", "right_side").await;
        let ((usual, _), (mut outcome, problem_kinds)) =
            tokio::join!(ordinary.undergo(operation), inbox.undergo(operation));

        assert_eq!(
            problem_kinds.join(", "),
            note("-- problems: ").unwrap_or_default(),
            "{operation}"
        );
        if let Some(text) = note("-- refused: ")
            && note("-- refused only by: ").is_none_or(|versions| versions.contains(&version))
        {
            let error = outcome.error.take().unwrap_or_default();
            assert!(error.contains(text), "{operation}: {error}");
            assert_eq!(usual.error, None, "{operation}");
        } else {
            assert_eq!(usual, Outcome::default(), "{operation}");
        }
        assert_eq!(outcome, Outcome::default(), "{operation}");
        inbox.assert_goes_on(operation).await;
    }
}
