//! The recipes of `docs/orms.md`, copied from the page and run by the drivers in `orms/`.
//!
//! A driver claims each argument, and reads its row if it has a model. It prints "processed",
//! "duplicate" or the SQLSTATE. The event "pending" has NULL as its `processed_at`.

mod go;
mod java;
mod test_databases;

use std::{fs, os::unix::fs::symlink};

use tempfile::TempDir;
use tokio::process::Command;

use crate::{
    support::scenario::Scenario,
    toolchains::{jdbc_url, path},
};

const PAGE: &str = include_str!("../../docs/orms.md");
const DRIVERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compatibility/orms");
const NODE_MODULES: &str = "/var/tmp/inboxd-node-orms/node_modules";
const PYTHON_PACKAGES: &str = "/var/tmp/inboxd-python-orms";
const CHECK_VIOLATION: &str = "23514";

/// The code blocks in a language after a heading of the page.
fn recipes(heading: &str, language: &str) -> Vec<&'static str> {
    let (_, section) = PAGE.split_once(&format!("# {heading}\n")).unwrap();
    let start = format!("```{language}\n");
    let code = |block: &'static str| block.split_once("```").unwrap().0;
    section.split(&start).skip(1).map(code).collect()
}

fn recipe(heading: &str, language: &str) -> &'static str {
    recipes(heading, language)[0]
}

/// A user's source folder, and a database with the ordinary table of the page.
struct Application {
    scenario: Scenario,
    folder: TempDir,
}

impl Application {
    /// An application with the drivers and these files, each given as its path and its code. In a
    /// driver, the code replaces the comment `RECIPE`.
    async fn with(files: &[(&str, &str)]) -> Self {
        let scenario = Scenario::empty().await;
        for statement in [
            "alter role app set search_path = public",
            recipe("Using an inbox from an ORM", "sql"),
            "alter table processed_events add check (event_id <> 'invalid')",
        ] {
            scenario.app.execute(statement).await;
        }

        let folder = tempfile::tempdir().unwrap();
        let mut copy = Command::new("cp");
        copy.args(["-RT", DRIVERS]).arg(folder.path());
        assert!(copy.status().await.unwrap().success());
        symlink(NODE_MODULES, folder.path().join("node_modules")).unwrap();
        for (path, code) in files {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let driver = fs::read_to_string(&path).unwrap_or("// RECIPE".into());
            let filled = driver
                .replace("// RECIPE", code)
                .replace("<!-- RECIPE -->", code);
            fs::write(path, filled).unwrap();
        }
        Self { scenario, folder }
    }

    /// Runs a command line, which must succeed, and returns the lines that it prints.
    async fn execute(&self, command: &str) -> Vec<String> {
        let mut words = command.split(' ');
        let output = Command::new(words.next().unwrap())
            .args(words)
            .current_dir(self.folder.path())
            .env("DATABASE_URL", &self.scenario.app.url)
            .env("JDBC_DATABASE_URL", jdbc_url(&self.scenario.app))
            .env("PATH", path())
            .env("CGO_ENABLED", "0")
            .env("PYTHONPATH", PYTHON_PACKAGES)
            // Prisma would otherwise download its migration engine and check for updates.
            .env("PRISMA_SCHEMA_ENGINE_BINARY", "/bin/true")
            .env("CHECKPOINT_DISABLE", "1")
            .kill_on_drop(true)
            .output()
            .await
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command}: {printed}{errors}");
        printed.lines().map(str::to_owned).collect()
    }

    async fn adopt(&self) {
        let arguments = ["adopt", "--inbox", "processed_events", "--yes"];
        self.scenario.ok(&arguments).await;
    }

    /// Delivers events to a new process of the driver, and checks the outcome of each.
    async fn assert_outcomes(&self, driver: &str, deliveries: &[(&str, &str)]) {
        let (events, outcomes): (Vec<&str>, Vec<&str>) = deliveries.iter().copied().unzip();
        let command = format!("{driver} {}", events.join(" "));
        assert_eq!(self.execute(&command).await, outcomes, "{command}");
    }

    /// Claims events before the adoption, after it, and after the last partition that was created
    /// ahead.
    async fn assert_each_event_is_processed_once(&self, driver: &str) {
        let before_adoption = [("old", "processed"), ("old", "duplicate")];
        self.assert_outcomes(driver, &before_adoption).await;

        self.adopt().await;
        let after_adoption = [
            ("old", "duplicate"),
            ("new", "processed"),
            ("new", "duplicate"),
        ];
        self.assert_outcomes(driver, &after_adoption).await;

        self.scenario.skip_days(12);
        let without_runs = [
            ("old", "duplicate"),
            ("new", "duplicate"),
            ("late", "processed"),
            ("late", "duplicate"),
            ("pending", "processed"),
            ("pending", "duplicate"),
            ("invalid", CHECK_VIOLATION),
        ];
        self.assert_outcomes(driver, &without_runs).await;

        let rows = "select count(*) = 4 and count(processed_at) = 3 from processed_events";
        assert!(self.scenario.app.value::<bool>(rows).await);
    }
}

#[tokio::test]
async fn django_processes_each_event_once() {
    let application = Application::with(&[("shop/models.py", recipe("Django", "python"))]).await;
    application
        .assert_each_event_is_processed_once("python3 claim_django.py")
        .await;
}

#[tokio::test]
async fn sqlalchemy_processes_each_event_once() {
    let application = Application::with(&[("recipe.py", recipe("SQLAlchemy", "python"))]).await;
    application
        .assert_each_event_is_processed_once("python3 claim_sqlalchemy.py")
        .await;
}

#[tokio::test]
async fn prisma_processes_each_event_once() {
    let files = [
        ("prisma/model.prisma", recipe("Prisma", "prisma")),
        ("recipe.mjs", recipe("Prisma", "js")),
    ];
    let application = Application::with(&files).await;
    application
        .execute("node node_modules/.bin/prisma generate --schema prisma")
        .await;
    application
        .assert_each_event_is_processed_once("node claim_prisma.mjs")
        .await;
}

#[tokio::test]
async fn drizzle_processes_each_event_once() {
    let application = Application::with(&[("recipe.mjs", recipe("Drizzle", "js"))]).await;
    application
        .assert_each_event_is_processed_once("node claim_drizzle.mjs")
        .await;
}

#[tokio::test]
async fn active_record_processes_each_event_once() {
    let application = Application::with(&[("recipe.rb", recipe("ActiveRecord", "ruby"))]).await;
    application
        .assert_each_event_is_processed_once("ruby claim_active_record.rb")
        .await;
}

#[tokio::test]
async fn alembic_sees_no_partitions_and_with_the_recipe_leaves_the_inbox_alone() {
    let files = [
        ("recipe.py", recipe("SQLAlchemy", "python")),
        ("env.py", recipe("Alembic", "python")),
    ];
    let application = Application::with(&files).await;
    let serial = "alter table processed_events add id bigserial";
    application.scenario.app.execute(serial).await;
    application.adopt().await;
    assert_eq!(
        application.execute("python3 autogenerate.py").await,
        [
            "default: add_table orders",
            "default: remove_column id",
            "default: remove_column inbox_day",
            "recipe: add_table orders",
            "recipe, all schemas: add_table orders",
        ]
    );
}

#[tokio::test]
async fn drizzle_kit_pushes_other_tables_and_leaves_the_inbox_alone() {
    let files = [
        ("drizzle.config.js", recipe("drizzle-kit", "js")),
        (
            "sequence.js",
            recipe("Serial columns and drizzle-kit", "js"),
        ),
    ];
    let application = Application::with(&files).await;
    let serial = "alter table processed_events add id bigserial";
    application.scenario.app.execute(serial).await;
    application.adopt().await;
    let printed = application
        .execute("node node_modules/.bin/drizzle-kit push --verbose --force")
        .await
        .join("\n");
    // The exit status is 0 even if a statement fails. `--verbose` prints every statement.
    assert!(printed.contains("Changes applied"), "{printed}");
    assert!(printed.contains(r#"CREATE TABLE "orders""#), "{printed}");
    for word in ["DROP", "ALTER", "processed_events"] {
        assert!(!printed.contains(word), "{printed}");
    }
}
