//! A server under a clock of its own, and a database that belongs to the role `app`.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
};

use chrono::{DateTime, TimeDelta, TimeZone, Utc};
use serde_json::Value;
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::sync::OnceCell;
use uuid::Uuid;

use super::{
    Database, Output, PATIENCE, Program, Server, Service, consumer::code, inboxd,
    postgres::programs, program::without_inherited_settings,
};

/// Every scenario begins at noon of this day.
pub(crate) const FIRST_DAY: &str = "2027-03-01";

/// The partition of [`FIRST_DAY`].
pub(crate) const FIRST_PARTITION: &str = "inbox_2027_03_01";

/// The flags for the two modes of an inbox.
pub(crate) const GUARDED: &str = "--partition-by=inbox_day";
pub(crate) const UUIDV7: &str = "--partition-by=message_id";

/// Adds a check that calls a function. A role other than the owner then cannot detach concurrently.
pub(crate) const FORCE_PLAIN_DETACH: &str = "
    create function valid() returns boolean language plpgsql as 'begin return true; end';
    alter table inbox add check (valid())";

pub(crate) struct Scenario {
    /// The database for a superuser.
    pub(crate) admin: Database,
    /// The database for its owner.
    pub(crate) app: Database,
    pub(crate) server: Server,
}

impl Scenario {
    /// An empty database.
    pub(crate) async fn empty() -> Self {
        Self::on(Server::start(&[])).await
    }

    /// An empty database on a server with special settings.
    pub(crate) async fn on(server: Server) -> Self {
        server
            .clock
            .set(Utc.with_ymd_and_hms(2027, 3, 1, 12, 0, 0).unwrap());
        let scenario = Self::connected_to(server);
        let owner = "create role app login; alter database postgres owner to app";
        scenario.admin.execute(owner).await;
        scenario
    }

    fn connected_to(server: Server) -> Self {
        let admin = Database::on_port(server.port, "postgres");
        Self {
            app: admin.as_role("app"),
            admin,
            server,
        }
    }

    /// The scenario with this name. Many are needed only once, so the first caller builds its own.
    /// The others get copies of a second one.
    async fn prepared(name: &str, build: impl Future<Output = Self>) -> Self {
        /// A stopped server, and the time at which it has stopped.
        type Original = OnceCell<(Server, DateTime<Utc>)>;
        // Never dropped, as it is static. The cleanup processes remove the files.
        static ORIGINALS: Mutex<BTreeMap<String, Arc<Original>>> = Mutex::new(BTreeMap::new());

        let build = Box::pin(build);
        let known = ORIGINALS.lock().unwrap().get(name).cloned();
        let Some(original) = known else {
            ORIGINALS.lock().unwrap().entry(name.into()).or_default();
            return build.await;
        };
        let build_and_stop = async || {
            let server = build.await.server;
            server.stop();
            let now = server.clock.now();
            (server, now)
        };
        let (server, stopped_at) = original.get_or_init(build_and_stop).await;
        let copy = server.copy();
        copy.clock.set(*stopped_at);
        Self::connected_to(copy)
    }

    /// Continues in the new database `shop`, which is created with these options.
    pub(crate) async fn in_new_database(self, options: &str) -> Self {
        let create = format!("create database shop owner app template template0 {options}");
        self.admin.execute(&create).await;
        let admin = Database::on_port(self.server.port, "shop");
        Self {
            app: admin.as_role("app"),
            admin,
            server: self.server,
        }
    }

    /// An inbox that `app` has created with the defaults, and message 1 in it.
    pub(crate) async fn inbox() -> Self {
        Self::inbox_with(&[]).await
    }

    /// An inbox that `app` has created with these flags, and message 1 in it.
    pub(crate) async fn inbox_with(flags: &[&str]) -> Self {
        let arguments = [&["init"], flags].concat();
        Self::prepared(&arguments.join(" "), async {
            let scenario = Self::empty().await;
            scenario.ok(&arguments).await;
            assert_eq!(scenario.deliver(1).await, Ok(1));
            scenario
        })
        .await
    }

    /// An inbox on its second day. Message 1 is in a closed partition, which the filter covers.
    pub(crate) async fn second_day() -> Self {
        Self::prepared("second day", async {
            let scenario = Self::inbox().await;
            scenario.live_days(1).await;
            scenario
        })
        .await
    }

    /// An inbox whose next run creates one partition and removes the first.
    pub(crate) async fn first_partition_due() -> Self {
        Self::prepared("first partition due", async {
            let scenario = Self::second_day().await;
            scenario.live_days(1).await;
            scenario.skip_days(5);
            scenario.live_days(2).await;
            scenario.skip_days(1);
            scenario
        })
        .await
    }

    /// The program for `app`.
    pub(crate) fn inboxd(&self, arguments: &[&str]) -> Program {
        self.inboxd_as("app", arguments)
    }

    pub(crate) fn inboxd_as(&self, role: &str, arguments: &[&str]) -> Program {
        inboxd(&self.admin.as_role(role), arguments).clock(&self.server.clock)
    }

    pub(crate) async fn serve(&self) -> Service {
        self.serve_on(&self.admin).await
    }

    /// A service of `app` that checks often and logs JSON. Its first run has ended, and the
    /// schedule starts no other before the night.
    pub(crate) async fn serve_on(&self, database: &Database) -> Service {
        let config =
            "observer.interval = '300ms'\nschedule.cron = '0 3 * * *'\nlog.format = 'json'";
        let (program, clock) = (
            inboxd(&database.as_role("app"), &["serve"]),
            &self.server.clock,
        );
        let (started, service) = (clock.now(), program.config(config).clock(clock).start());
        service.status_after("/last_run/started_at", started).await;
        service
    }

    /// Runs a command as `app`, which must succeed.
    pub(crate) async fn ok(&self, arguments: &[&str]) -> Output {
        self.inboxd(arguments).run().await.success()
    }

    /// A run without settings, whose steps are in the output.
    pub(crate) async fn run(&self) -> Output {
        self.ok(&["run", "--json"]).await
    }

    /// A run while `app` repeats a statement, which must never wait long for a lock.
    pub(crate) async fn run_beside(&self, statement: &str) -> Output {
        self.try_run_beside(statement).await.success()
    }

    /// As [`Scenario::run_beside`], for a run that may fail.
    pub(crate) async fn try_run_beside(&self, statement: &str) -> Output {
        let run = tokio::spawn(self.inboxd(&["run", "--json"]).run());
        while !run.is_finished() {
            self.app
                .execute(&format!("set local lock_timeout = '1s'; {statement}"))
                .await;
        }
        run.await.unwrap()
    }

    /// The titles of the problems that `inboxd status` reports.
    pub(crate) async fn problems(&self) -> Vec<String> {
        let status = self.inboxd(&["status", "--json"]).run().await.json();
        let title = |problem: &Value| problem["title"].as_str().unwrap().to_owned();
        status["problems"]
            .as_array()
            .unwrap()
            .iter()
            .map(title)
            .collect()
    }

    /// The remedy of the first problem that `inboxd status` reports.
    pub(crate) async fn remedy(&self) -> String {
        let status = self
            .inboxd_as("postgres", &["status", "--json"])
            .run()
            .await
            .json();
        status["problems"][0]["remedy"].as_str().unwrap().to_owned()
    }

    /// Runs the first command or statement in [`Scenario::remedy`], as it is printed.
    pub(crate) async fn follow_remedy(&self) {
        let remedy = self.remedy().await;
        let command = remedy.split('`').nth(1).unwrap();
        match command.strip_prefix("inboxd ") {
            Some(arguments) => drop(self.ok(&arguments.split(' ').collect::<Vec<_>>()).await),
            None => self.admin.execute(command).await,
        }
    }

    /// The events of one kind in the history, the oldest first.
    pub(crate) async fn events(&self, kind: &str) -> Vec<Value> {
        let all = self.ok(&["history", "--json"]).await.json();
        let all = all.as_array().unwrap().iter().rev();
        all.filter(|event| event["kind"] == kind).cloned().collect()
    }

    /// Runs a script with bash. It can call `inboxd`, for which the variables set `DATABASE_URL`.
    pub(crate) async fn shell(
        &self,
        script: &str,
        variables: &[(&str, &str)],
    ) -> std::process::Output {
        let folder = Path::new(env!("CARGO_BIN_EXE_inboxd")).parent().unwrap();
        let path = std::env::var("PATH").unwrap();
        let path = format!("{}:{}:{path}", folder.display(), programs().display());
        let mut bash = without_inherited_settings("bash");
        bash.args(["-euo", "pipefail", "-c", script])
            .current_dir(&self.server.folder)
            .env("PATH", path)
            .env("DATABASE_URL", &self.app.url)
            .envs(variables.iter().copied())
            .envs(self.server.clock.environment())
            .kill_on_drop(true);
        let output = tokio::time::timeout(PATIENCE, bash.output()).await;
        output.expect(script).unwrap()
    }

    /// Lets days pass without a run.
    pub(crate) fn skip_days(&self, days: i64) {
        self.server.clock.step(TimeDelta::days(days));
    }

    /// Lets days pass, with one run on each. The runs have no settings.
    pub(crate) async fn live_days(&self, days: i64) {
        for _ in 0..days {
            self.skip_days(1);
            self.ok(&["run"]).await;
        }
    }

    /// Inserts a message as `app`. Returns the number of rows, or the SQLSTATE.
    pub(crate) async fn deliver(&self, number: u32) -> Result<u64, String> {
        attempt(&self.app, &insert(number)).await
    }

    pub(crate) async fn exists(&self, table: &str) -> bool {
        self.admin
            .value(&format!("select to_regclass($${table}$$) is not null"))
            .await
    }

    pub(crate) async fn is_attached(&self, table: &str) -> bool {
        let query = format!(
            "select count(*) = 1 from pg_inherits
             where inhrelid = to_regclass($${table}$$) and not inhdetachpending"
        );
        self.admin.value(&query).await
    }

    /// A transaction of `app` that has run these statements. It ends with its connection.
    pub(crate) async fn open_transaction(&self, sql: &str) -> PgConnection {
        let mut connection = self.app.connect().await;
        let begin = sqlx::raw_sql(AssertSqlSafe(format!("begin; {sql}")));
        begin.execute(&mut connection).await.unwrap();
        connection
    }

    /// A REPEATABLE READ transaction of `app` that has taken its snapshot.
    pub(crate) async fn snapshot(&self) -> PgConnection {
        self.open_transaction("set transaction isolation level repeatable read; select")
            .await
    }

    /// Waits until a run has begun to close yesterday.
    pub(crate) async fn wait_for_closing(&self) {
        let today = self.server.clock.now().date_naive();
        let state = format!(r#""first_open":"{today}""#);
        self.wait_for(&format!(
            "select from pg_description where description ~ '{state}'"
        ))
        .await;
    }

    /// Waits until a query returns a row.
    pub(crate) async fn wait_for(&self, query: &str) {
        self.admin.wait_for(query).await;
    }
}

/// Asserts that a remedy has these words before its first command.
#[track_caller]
pub(crate) fn assert_warns_first(remedy: &str, words: &str) {
    let (introduction, _) = remedy.split_once('`').expect(remedy);
    assert!(introduction.contains(words), "{remedy}");
}

/// The id of a message: a UUIDv7 of noon on [`FIRST_DAY`], so that any inbox takes it.
pub(crate) fn message_id(number: u32) -> Uuid {
    later_message_id(0, number)
}

/// The id of a message that was sent at noon, this many days after [`FIRST_DAY`].
pub(crate) fn later_message_id(days: u32, number: u32) -> Uuid {
    const NOON_MS: u128 = 1_803_902_400_000;
    let time_ms = NOON_MS + u128::from(days) * 86_400_000;
    Uuid::from_u128(time_ms << 80 | 0x7000_8000 << 48 | u128::from(number))
}

/// A consumer's insert.
pub(crate) fn insert(number: u32) -> String {
    insert_id(message_id(number))
}

pub(crate) fn insert_id(id: Uuid) -> String {
    format!("insert into inbox (message_id, topic) values ('{id}', 'test') on conflict do nothing")
}

/// An insert that names its day, which is this many days after today.
pub(crate) fn insert_on_day(number: u32, days: i32) -> String {
    format!(
        "insert into public.inbox (message_id, topic, inbox_day)
         values ('{}', 'test', current_date + {days}) on conflict do nothing",
        message_id(number)
    )
}

/// Creates the event trigger `refuse`, which fails a command such as `create table`.
pub(crate) fn refuse_sql(command: &str) -> String {
    format!(
        "create function refuse() returns event_trigger language plpgsql
           as $$ begin raise 'no DDL today'; end $$;
         create event trigger refuse on ddl_command_start when tag in ('{command}')
           execute function refuse()"
    )
}

/// Runs statements in a new session. Returns the number of rows, or the SQLSTATE.
pub(crate) async fn attempt(database: &Database, sql: &str) -> Result<u64, String> {
    attempt_on(&mut database.connect().await, sql).await
}

/// As [`attempt`], but rolls the statements back. A duplicate then leaves its row where it is.
pub(crate) async fn attempt_and_roll_back(database: &Database, sql: &str) -> Result<u64, String> {
    attempt(database, &format!("begin; {sql}; rollback")).await
}

/// Runs statements in this session. Returns the number of rows, or the SQLSTATE.
pub(crate) async fn attempt_on(session: &mut PgConnection, sql: &str) -> Result<u64, String> {
    let result = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()))
        .execute(session)
        .await;
    result
        .map(|done| done.rows_affected())
        .map_err(|error| code(&error))
}

/// Commits a transaction of [`Scenario::open_transaction`].
pub(crate) async fn commit(mut transaction: PgConnection) {
    sqlx::raw_sql("commit")
        .execute(&mut transaction)
        .await
        .unwrap();
}

/// Ends a transaction with a statement. Returns the number of rows, or the SQLSTATE.
pub(crate) async fn finish(mut transaction: PgConnection, sql: &str) -> Result<u64, String> {
    attempt_on(&mut transaction, &format!("{sql}; commit")).await
}
