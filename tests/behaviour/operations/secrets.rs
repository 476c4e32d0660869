//! A URL in a file is read for each connection, and a database that cannot be used says why.

use std::{fs, path::PathBuf};

use serde_json::Value;

use crate::{
    health::webhook::Receiver,
    support::{PATIENCE, Program, eventually, scenario::Scenario, succeeded},
};

const NEW_PARTITION: &str = "select from pg_class where relname = 'inbox_2027_03_09'";
const NOT_REGULAR: &str = "not a regular file";

/// An inbox whose owner needs a password, and a file with its URL.
struct Site {
    scenario: Scenario,
    file: PathBuf,
}

impl Site {
    async fn new() -> Self {
        let scenario = Scenario::inbox().await;
        let rules = "host all postgres all trust\nhost all all all scram-sha-256";
        fs::write(scenario.server.folder.join("data/pg_hba.conf"), rules).unwrap();
        scenario.admin.execute("select pg_reload_conf()").await;

        let site = Self {
            file: scenario.server.folder.join("url"),
            scenario,
        };
        site.rotate("first-secret").await;
        site
    }

    fn url(&self, password: &str, database: &str) -> String {
        let port = self.scenario.server.port;
        format!("postgres://app:{password}@127.0.0.1:{port}/{database}")
    }

    async fn set_password(&self, password: &str) {
        let statement = format!("alter role app password '{password}'");
        self.scenario.admin.execute(&statement).await;
    }

    /// Replaces the file in one step, as Kubernetes does.
    fn write_url(&self, password: &str, database: &str) {
        let draft = self.file.with_extension("new");
        fs::write(&draft, self.url(password, database) + "\n").unwrap();
        fs::rename(draft, &self.file).unwrap();
    }

    /// Puts a pipe without a writer into the server's folder, in one step.
    async fn place_pipe(&self, name: &str) -> PathBuf {
        let script = format!("mkfifo -m 600 draft; mv draft {name}");
        succeeded(self.scenario.shell(&script, &[]).await);
        self.scenario.server.folder.join(name)
    }

    async fn rotate(&self, password: &str) {
        self.set_password(password).await;
        self.write_url(password, "postgres");
    }

    fn inboxd(&self, arguments: &[&str], config: &str) -> Program {
        let program = self.scenario.inboxd(arguments);
        program.env("DATABASE_URL", "").config(config)
    }

    /// The program with the file as its only database, and a daily schedule.
    fn with_file(&self, arguments: &[&str], config: &str) -> Program {
        self.inboxd(arguments, config)
            .env("INBOXD_DATABASE__FILE", &self.file)
            .env("INBOXD_SCHEDULE__CRON", "0 3 * * *")
    }
}

#[tokio::test]
async fn the_next_run_uses_a_rotated_password() {
    let site = Site::new().await;
    let started = site.scenario.server.clock.now();
    let service = site.with_file(&["serve"], "").start();
    service.status_after("/last_run/started_at", started).await;

    site.rotate("second-secret").await;
    site.scenario.skip_days(1);

    site.scenario.wait_for(NEW_PARTITION).await;
    assert!(!service.log().contains("secret"), "{}", service.log());
}

#[tokio::test]
async fn a_password_and_a_token_beside_a_mounted_configuration_file_can_be_rotated() {
    let site = Site::new().await;
    let config = "database.file = 'url'\nhttp.admin_tokens = [{ name = 'ops', file = 'token' }]";
    // Kubernetes links to each file through `..data`, and deletes that link's former target.
    let mount = async |version: &str, password: &str| {
        site.set_password(password).await;
        let url = site.url(password, "postgres");
        let script = format!(
            r#"mkdir -p mount/{version}; cd mount
            echo "{config}" >{version}/inboxd.toml
            echo {url} >{version}/url
            echo the-{version}-of-two-tokens >{version}/token
            former=$(readlink ..data) || ln -s ..data/{{inboxd.toml,url,token}} .
            ln -sfn {version} ..data; rm -rf $former"#
        );
        succeeded(site.scenario.shell(&script, &[]).await);
    };
    mount("first", "first-secret").await;
    let path = site.scenario.server.folder.join("mount/inboxd.toml");
    let program = site.inboxd(&["serve"], "").env("INBOXD_CONFIG", path);
    let service = program.without_token().start();
    service.wait_for_listener().await;
    // Each of these requests opens a connection to the database.
    let status = async |token: &str| {
        let request = service.request("GET", "/v1/runs").bearer_auth(token);
        request.send().await.unwrap().status()
    };
    assert_eq!(status("the-first-of-two-tokens").await, 200);

    mount("second", "second-secret").await;
    assert_eq!(status("the-first-of-two-tokens").await, 401);
    assert_eq!(status("the-second-of-two-tokens").await, 200);
}

#[tokio::test]
async fn a_pipe_a_device_or_a_directory_is_refused_as_a_url_a_token_or_a_configuration() {
    let site = Site::new().await;
    let folder = site.scenario.server.folder.clone();
    for path in [site.place_pipe("pipe").await, "/dev/null".into(), folder] {
        let url = format!("database.file = {path:?}");
        let token = format!("http.read_tokens = [{{ name = 'ops', file = {path:?} }}]");
        for program in [
            site.inboxd(&["history"], &url),
            site.with_file(&["serve"], &token),
            site.with_file(&["history"], "").env("INBOXD_CONFIG", &path),
        ] {
            program.run().await.fails(1, NOT_REGULAR);
        }
    }
}

#[tokio::test]
async fn a_service_whose_token_or_url_becomes_a_pipe_says_so_and_recovers() {
    let site = Site::new().await;
    let token = "the-token-in-a-file";
    let file = site.scenario.server.folder.join("token");
    fs::write(&file, token).unwrap();
    let config = format!("http.admin_tokens = [{{ name = 'ops', file = {file:?} }}]");
    let service = site.with_file(&["serve"], &config).without_token().start();
    service.wait_for_listener().await;
    let get_runs = async || {
        let request = service.request("GET", "/v1/runs").bearer_auth(token);
        request.timeout(PATIENCE).send().await.unwrap()
    };

    site.place_pipe("token").await;
    assert_eq!(get_runs().await.status(), 401);
    assert_eq!(get_runs().await.status(), 401);
    let is_logged = async || service.log().contains(NOT_REGULAR).then_some(());
    eventually("the cause is logged", is_logged).await;

    fs::remove_file(&file).unwrap();
    fs::write(&file, token).unwrap();
    assert_eq!(get_runs().await.status(), 200);
    let log = service.log();
    assert_eq!(log.matches(NOT_REGULAR).count(), 1, "{log}");

    site.place_pipe("url").await;
    let error = get_runs().await.text().await.unwrap();
    assert!(error.contains(NOT_REGULAR), "{error}");

    site.write_url("first-secret", "postgres");
    assert_eq!(get_runs().await.status(), 200);
}

#[tokio::test]
async fn a_password_file_that_is_a_pipe_is_ignored_as_in_psql() {
    let site = Site::new().await;
    let pipe = site.place_pipe(".pgpass").await;
    for (variable, path) in [
        ("PGPASSFILE", &pipe),
        ("HOME", &site.scenario.server.folder),
    ] {
        let history = || site.with_file(&["history"], "").env(variable, path);
        site.write_url("first-secret", "postgres");
        assert_eq!(history().run().await.success().stderr, "");

        site.write_url("", "postgres");
        let output = history().run().await;
        output.fails(1, NOT_REGULAR);
        output.fails(1, "password authentication failed");
    }
}

#[tokio::test]
async fn a_run_that_cannot_connect_is_logged_and_reported_at_once() {
    let site = Site::new().await;
    let mut receiver = Receiver::start().await;
    let started = site.scenario.server.clock.now();
    let service = site.with_file(&["serve"], &receiver.config).start();
    service.status_after("/last_run/started_at", started).await;
    receiver.expect("healthy", &[]).await;

    // The health check keeps its connection, and sees nothing wrong.
    site.set_password("second-secret").await;
    assert_eq!(service.send("POST", "/v1/runs").await.status(), 503);

    let message = receiver.expect("warning", &[]).await;
    let text = message["text"].as_str().unwrap();
    assert!(text.contains("runs cannot start"), "{text}");
    assert!(text.contains("password authentication failed"), "{text}");
    let log = service.log();
    assert!(log.contains("a maintenance run failed"), "{log}");

    site.write_url("second-secret", "postgres");
    assert_eq!(service.send("POST", "/v1/runs").await.status(), 202);
    receiver.expect("healthy", &[]).await;
}

#[tokio::test]
async fn the_health_check_follows_the_file_to_another_database() {
    let site = Site::new().await;
    let started = site.scenario.server.clock.now();
    let service = site.with_file(&["serve"], "").start();
    service.status_after("/last_run/started_at", started).await;

    site.write_url("first-secret", "other");
    service.send("POST", "/v1/runs").await;

    let status = service.wait_for_status("failing").await;
    assert_eq!(
        status["problems"][0]["title"],
        "The database does not exist"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_long_statement_is_still_watched_after_a_rotation() {
    let site = Site::new().await;
    let slow_filter = "
        create function slow() returns event_trigger language plpgsql as $$ begin
          perform pg_sleep(300) from public.inbox where current_query() ~ 'fingerprints bytea';
        end $$;
        create event trigger slow on ddl_command_end execute function slow()";
    site.scenario.admin.execute(slow_filter).await;
    site.scenario.skip_days(1);
    let _service = site.with_file(&["serve"], "").start();
    site.scenario
        .wait_for("select from pg_stat_activity where wait_event = 'PgSleep'")
        .await;

    site.rotate("second-secret").await;

    // The check on the statement needs a new connection to cancel it for this migration.
    let migration = "set local lock_timeout = '50s'; lock table inbox";
    site.scenario.admin.execute(migration).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_database_whose_secret_is_missing_fails_alone() {
    let site = Site::new().await;
    let folder = &site.scenario.server.folder;
    fs::write(folder.join("empty"), "\n").unwrap();
    fs::write(folder.join("invalid"), "only-a-secret").unwrap();
    let mut config = "observer.interval = '200ms'\ndatabases.unset.variable = 'UNSET'\n".to_owned();
    for name in ["url", "missing", "empty", "invalid"] {
        config += &format!("databases.{name}.file = {:?}\n", folder.join(name));
    }

    let status = site.inboxd(&["status", "--json"], &config).run().await;
    assert_eq!(status.code, Some(2));
    assert!(!status.stdout.contains("secret"), "{status:?}");
    let databases = status.json()["databases"].take();
    assert_eq!(databases["url"]["status"], "healthy");
    for (name, cause) in [
        ("missing", "databases.missing.file: cannot read the file"),
        ("empty", "databases.empty.file: the file is empty"),
        ("invalid", "databases.invalid.file: the value must be a URL"),
        (
            "unset",
            "databases.unset.variable: the environment variable is not set",
        ),
    ] {
        let problem = &databases[name]["problems"][0];
        assert_eq!(problem["title"], "The URL of the database cannot be read");
        assert!(problem["detail"].to_string().contains(cause), "{problem}");
    }

    site.scenario.skip_days(1);
    let service = site.inboxd(&["serve", "--init"], &config).start();
    site.scenario.wait_for(NEW_PARTITION).await;

    fs::copy(&site.file, folder.join("missing")).unwrap();
    eventually("the database is healthy once its file exists", async || {
        let status = service.status().await?;
        (status["databases"]["missing"]["status"] == "healthy").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_webhook_names_the_cause_the_server_and_the_time() {
    let site = Site::new().await;
    let mut receiver = Receiver::start().await;
    let server = format!("127.0.0.1:{}", site.scenario.server.port);
    site.write_url("wrong-secret", "postgres");
    let _service = site.with_file(&["serve"], &receiver.config).start();
    let expect_text = |message: Value, title: &str, error: &str| {
        assert_eq!(message["server"], server);
        let text = message["text"].as_str().unwrap();
        for part in [&server, &format!("{title}, since Mon 1 Mar"), error] {
            assert!(text.contains(part), "{part} in {text}");
        }
    };

    let message = receiver.expect("failing", &[]).await;
    expect_text(message, "The server refuses the login", "28P01");

    site.write_url("first-secret", "dropped");
    let message = receiver.expect("failing", &[]).await;
    expect_text(message, "The database does not exist", "3D000");
}
