//! A database of a test, and the statements, scripts and dumps that tests run on it.

use std::io::Write;

use sqlx::postgres::{PgConnectOptions, PgPool, PgPoolOptions};
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection};

use super::{Clock, PATIENCE, eventually, postgres::programs, succeeded};

/// A database for one test.
#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) url: String,
    pub(crate) options: PgConnectOptions,
    /// For the test's own statements. Opens its connections when they are needed.
    pub(crate) pool: PgPool,
    /// The clock of the shared server, under which the program runs too.
    pub(crate) clock: Option<&'static Clock>,
}

impl Database {
    /// The database `name` behind a port, which may be a proxy's.
    pub(crate) fn on_port(port: u16, name: &str) -> Self {
        Self::at(&format!(
            "postgres://postgres@127.0.0.1:{port}/{name}?sslmode=disable"
        ))
    }

    /// The database at a URL, for example as another role.
    pub(crate) fn at(url: &str) -> Self {
        let options: PgConnectOptions = url.parse().unwrap();
        let pool = PgPoolOptions::new()
            .acquire_timeout(PATIENCE)
            .connect_lazy_with(options.clone());
        Self {
            url: url.to_owned(),
            options,
            pool,
            clock: None,
        }
    }

    /// The same database for another role, whose sessions have its name as application name.
    pub(crate) fn as_role(&self, role: &str) -> Self {
        let url = self.url.replace("//postgres@", &format!("//{role}@"));
        Self {
            clock: self.clock,
            ..Self::at(&format!("{url}&application_name={role}"))
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.options.get_database().unwrap()
    }

    /// Opens a connection outside the pool.
    pub(crate) async fn connect(&self) -> PgConnection {
        self.options.connect().await.unwrap()
    }

    /// Runs statements, which may be several. They run in one transaction unless they say
    /// otherwise.
    #[track_caller]
    pub(crate) fn execute(&self, sql: &str) -> impl Future<Output = ()> {
        let caller = std::panic::Location::caller();
        let statement = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
        async move {
            let result = statement.execute(&self.pool).await;
            result.unwrap_or_else(|error| panic!("{error}, at {caller}"));
        }
    }

    /// Runs a script with psql, up to its first error. Returns what psql printed, or the error.
    pub(crate) async fn psql(&self, script: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, script).unwrap();
        let mut psql = tokio::process::Command::new(programs().join("psql"));
        psql.args(["-X", "-v", "ON_ERROR_STOP=1", &self.url, "-f"])
            .arg(file.path());
        let output = psql.output().await.unwrap();
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    }

    /// Loads the ids and topics that a query returns into the inbox, past the guard.
    pub(crate) async fn load(&self, rows: &str) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display();
        let script = format!(
            "copy ({rows}) to stdout \\g {path}
             set session_replication_role = replica;
             \\copy inbox (message_id, topic) from '{path}'"
        );
        self.psql(&script).await.unwrap();
    }

    /// The output of `pg_dump`, which must succeed.
    pub(crate) async fn dump(&self, flags: &[&str]) -> String {
        // An older `pg_dump` refuses a newer server.
        self.output_of(&programs().join("pg_dump"), flags).await
    }

    async fn output_of(&self, program: &std::path::Path, flags: &[&str]) -> String {
        let output = tokio::process::Command::new(program)
            .args(flags)
            .arg(&self.url)
            .output()
            .await
            .unwrap();
        succeeded(output)
    }

    /// The definitions of all objects, to compare them.
    pub(crate) async fn schema(&self, flags: &[&str]) -> String {
        // `tests/setup` installs this substitute for a server that comes without `pg_dump`.
        let mut program = programs().join("describe_schema");
        if !program.exists() {
            program = programs().join("pg_dump");
        }
        let flags = [&["--schema-only"], flags].concat();
        let dump = self.output_of(&program, &flags).await;
        dump.split_inclusive('\n')
            .filter(|line| !line.starts_with('\\'))
            .collect()
    }

    /// The sorted names of the relations, functions and schemas that do not belong to PostgreSQL.
    pub(crate) async fn objects(&self) -> Vec<String> {
        let query = "select array(select name from (
                select relname::text, relnamespace from pg_class
                union all select proname, pronamespace from pg_proc
                union all select nspname, oid from pg_namespace
            ) as objects (name, schema)
            where schema::regnamespace::text !~ '^(pg_|information_schema)' order by name)";
        self.value(query).await
    }

    /// The first column of the one row that a query returns.
    #[track_caller]
    pub(crate) fn value<T>(&self, sql: &str) -> impl Future<Output = T>
    where
        T: Send + Unpin + for<'r> sqlx::Decode<'r, sqlx::Postgres> + sqlx::Type<sqlx::Postgres>,
    {
        let caller = std::panic::Location::caller();
        let query = sqlx::query_scalar(AssertSqlSafe(sql.to_owned()));
        async move {
            let result = query.fetch_one(&self.pool).await;
            result.unwrap_or_else(|error| panic!("{error}, at {caller}"))
        }
    }

    /// Waits until a query returns a row.
    pub(crate) async fn wait_for(&self, query: &str) {
        let exists = format!("select exists ({query})");
        eventually(query, async || {
            self.value::<bool>(&exists).await.then_some(())
        })
        .await;
    }

    /// Waits until the server has completed the last statement of a program that was killed.
    pub(crate) async fn wait_for_end_of_inboxd(&self) {
        let ended = "select from pg_stat_activity having every(application_name <> 'inboxd')";
        self.wait_for(ended).await;
    }

    /// Waits until the statistics show the work of inboxd's sessions, which report it as they end.
    pub(crate) async fn wait_for_statistics_of_inboxd(&self) {
        self.wait_for_end_of_inboxd().await;
        self.wait_for_statistics().await;
    }

    /// Waits until the statistics show what sessions have reported. Until then, a health check
    /// could take an earlier commit for a new one.
    pub(crate) async fn wait_for_statistics(&self) {
        // PostgreSQL 14 answers from a file that may be 500 ms old.
        if self.major_version().await == 14 {
            tokio::time::sleep(std::time::Duration::from_millis(510)).await;
        }
    }

    pub(crate) async fn major_version(&self) -> i32 {
        self.value("select current_setting('server_version_num')::int / 10000")
            .await
    }

    /// Whether the server is older than the version that introduced a feature. If so, this reports
    /// the case as not run.
    pub(crate) async fn lacks(&self, feature: &str, since_version: i32) -> bool {
        let is_older = self.major_version().await < since_version;
        if is_older {
            self.report_not_run(feature, &since_version.to_string())
                .await;
        }
        is_older
    }

    /// As [`Database::lacks`], for a database with an ICU locale. Some builds have no ICU.
    pub(crate) async fn lacks_icu(&self) -> bool {
        let feature = "an ICU locale";
        if self.lacks(feature, 15).await {
            return true;
        }
        let query = "select exists (select from pg_collation where collname = 'en-x-icu')";
        let has_icu: bool = self.value(query).await;
        if !has_icu {
            self.report_not_run(feature, "a build with ICU").await;
        }
        !has_icu
    }

    /// Reports a case even if the test's output is captured, and for the summary of `tests/all`.
    async fn report_not_run(&self, feature: &str, need: &str) {
        let version = self.major_version().await;
        // `tests/check-not-run` expects one line for each case.
        let feature = feature.replace('\n', " ");
        let note =
            format!("NOT RUN  on PostgreSQL {version}, a case with {feature}: needs {need}\n");
        std::io::stderr().write_all(note.as_bytes()).unwrap();
        if let Some(path) = std::env::var_os("CASES_NOT_RUN") {
            let mut file = std::fs::File::options().append(true).open(path).unwrap();
            file.write_all(note.as_bytes()).unwrap();
        }
    }

    /// Whether the table `inbox` is an ordinary one.
    pub(crate) async fn is_inbox_ordinary(&self) -> bool {
        self.value("select relkind = 'r' from pg_class where oid = 'inbox'::regclass")
            .await
    }

    /// Waits until a table exists.
    pub(crate) async fn wait_for_table(&self, name: &str) {
        let query = format!("select where to_regclass('{name}') is not null");
        self.wait_for(&query).await;
    }

    /// The name of the partition for a day relative to today.
    pub(crate) async fn partition_name(&self, days: i64) -> String {
        let query = format!("select 'inbox_' || to_char(current_date + {days}, 'YYYY_MM_DD')");
        self.value(&query).await
    }
}
