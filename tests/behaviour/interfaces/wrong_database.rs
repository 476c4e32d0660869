//! A command works only on the database that was meant, says which one that is, and prints commands
//! that reach the same one.

use serde_json::Value;

use crate::{
    health::webhook::Receiver,
    support::{Database, Program, docs::scripts, inboxd, scenario::Scenario, succeeded},
};

/// The configuration file of staging. Its name needs quotes in a shell.
const FILE: &str = "it's staging.toml";

/// Two databases on one server, each with an inbox. The shell's variables name production.
struct Site {
    production: Scenario,
    staging: Database,
}

impl Site {
    async fn new() -> Self {
        let production = Scenario::inbox_with(&["--ahead=1", "--retention=9d"]).await;
        let create = "create database staging owner app";
        production.admin.execute(create).await;
        let staging = Database::on_port(production.server.port, "staging").as_role("app");
        let site = Self {
            production,
            staging,
        };
        let init = site.on_staging(&["init", "--ahead=1", "--retention=5d"]);
        init.run().await.success();
        site
    }

    fn on_staging(&self, arguments: &[&str]) -> Program {
        inboxd(&self.staging, arguments).clock(&self.production.server.clock)
    }

    /// Writes a file into the directory in which a shell starts, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.production.server.folder.join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Runs a script in a shell whose `INBOXD_CONFIG` names production, and returns all its output.
    async fn shell(&self, script: &str) -> String {
        let config = format!("database.url = '{}'", self.production.app.url);
        let config = self.write("production.toml", &config);
        let variables = [
            ("DATABASE_URL", ""),
            ("INBOXD_CONFIG", &config),
            ("INBOXD_WATCH", "0s"),
            ("FILE", FILE),
        ];
        let script = format!("exec 2>&1; {script}");
        succeeded(self.production.shell(&script, &variables).await)
    }

    /// Runs the first command of the text that has these words, in another directory.
    async fn paste(&self, text: &str, words: &str) -> String {
        let mut commands = text.split('`').skip(1).step_by(2);
        let command = commands.find(|command| command.contains(words));
        let command = command.unwrap_or_else(|| panic!("no command has {words}: {text}"));
        self.shell(&format!("cd /; {command} <<<yes")).await
    }

    async fn staging_policy(&self) -> Value {
        let policy = self.on_staging(&["policy", "--json"]);
        policy.run().await.success().json()
    }

    async fn staging_history(&self) -> String {
        let events = "select json_agg(events)::text from inboxd.events";
        self.staging.value(events).await
    }
}

/// Any command that changes a database adds an event to its history.
async fn state(database: &Database) -> (i64, String) {
    let events = database.value("select count(*) from inboxd.events").await;
    (events, database.schema(&[]).await)
}

#[tokio::test]
async fn a_database_url_beside_another_setting_is_refused_and_changes_neither_database() {
    let site = Site::new().await;
    let (production, staging) = (&site.production, &site.staging);
    production.skip_days(3);
    let before = (state(&production.app).await, state(staging).await);

    let url = staging.url.replace("app@", "app:hunter2@");
    let config = format!("database.url = '{url}'\n[[inbox]]\nretention = '1d'");
    let (config, url_file) = (site.write(FILE, &config), site.write("url", &url));
    for (command, code) in [("run", 1), ("init", 1), ("serve", 1), ("status", 3)] {
        let with_config = production.inboxd(&["--config", &config, command]);
        let with_file = production.inboxd(&[command]);
        let with_file = with_file.env("INBOXD_DATABASE__FILE", &url_file);
        for (program, setting) in [(with_config, "database.url"), (with_file, "database.file")] {
            let output = program.run().await;
            output.fails(code, &format!("DATABASE_URL and {setting}"));
            assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
        }
    }
    assert_eq!((state(&production.app).await, state(staging).await), before);

    // An empty variable counts as unset.
    let run = production.inboxd(&["--config", &config, "run"]);
    run.env("DATABASE_URL", "").run().await.success();
    assert_eq!(state(&production.app).await, before.0);
    assert_ne!(state(staging).await, before.1);
}

#[tokio::test]
async fn a_path_is_relative_to_its_configuration_file_unless_it_comes_from_a_variable() {
    let site = Site::new().await;
    site.shell("mkdir staging production").await;
    site.write("production/url", &site.production.app.url);
    site.write("staging/url", &site.staging.url);
    site.write("staging/inboxd.toml", "database.file = 'url'");
    site.write("staging/named.toml", "databases.a.file = 'url'");
    site.write("production/target.toml", "database.file = 'url'");
    site.shell("ln -s ../production/target.toml staging/link.toml")
        .await;

    let (staging, production) = (site.staging.name(), site.production.app.name());
    for (command, database) in [
        ("inboxd --config ../staging/inboxd.toml", staging),
        ("inboxd --config ../staging/named.toml", staging),
        ("inboxd --config ../staging/link.toml", staging),
        ("INBOXD_CONFIG=$PWD/../staging/inboxd.toml inboxd", staging),
        ("cd ../staging; inboxd --config inboxd.toml", staging),
        (
            "INBOXD_DATABASE__FILE=url inboxd --config ../staging/inboxd.toml",
            production,
        ),
        (
            "INBOXD_DATABASES__A__FILE=url inboxd --config ../staging/named.toml",
            production,
        ),
    ] {
        let output = site.shell(&format!("cd production; {command} run")).await;
        let expected = format!("database {database} at");
        assert!(output.contains(&expected), "{command}: {output}");
    }
}

#[tokio::test]
async fn the_recipe_for_removing_an_inbox_stops_if_psql_and_inboxd_would_use_different_databases() {
    let site = Site::new().await;
    let (production, staging) = (&site.production, &site.staging);
    let before = (state(&production.app).await, state(staging).await);
    let config = site.write(FILE, &format!("database.url = '{}'", staging.url));
    let port = production.server.port.to_string();
    let variables = [
        ("INBOXD_CONFIG", config.as_str()),
        ("PGHOST", "127.0.0.1"),
        ("PGPORT", &port),
        ("PGUSER", "app"),
        ("PGDATABASE", production.app.name()),
    ];

    let recipe = &scripts("removing.md", "Removing an inbox")[0];
    for mistake in [
        "DATABASE_URL=",
        "unset DATABASE_URL",
        "export -n DATABASE_URL",
    ] {
        let script = format!("{mistake}\n{recipe}");
        let output = production.shell(&script, &variables).await;
        let names_variable = String::from_utf8_lossy(&output.stderr).contains("DATABASE_URL");
        assert!(!output.status.success() && names_variable, "{output:?}");
    }
    assert_eq!((state(&production.app).await, state(staging).await), before);
}

#[tokio::test]
async fn a_command_and_the_service_name_their_database_first_but_json_and_sql_do_not() {
    let scenario = Scenario::inbox().await;
    let database = format!("database postgres at 127.0.0.1:{}", scenario.server.port);
    let run = async |line: &str| scenario.ok(&Vec::from_iter(line.split(' '))).await;

    let service = scenario.serve().await;
    let log = service.log();
    assert!(log.lines().next().unwrap().contains(&database), "{log}");
    drop(service);

    for line in [
        "status",
        "plan",
        "run",
        "init",
        "policy",
        "unmanage --inbox=inbox",
        "adopt --inbox=inbox --yes",
    ] {
        let output = run(line).await;
        let first_line = format!("Using {database}.\n");
        assert!(output.stdout.starts_with(&first_line), "{output:?}");
        assert!(!output.stderr.contains(&database), "{output:?}");
    }
    for line in ["status --json", "init --dry-run"] {
        assert!(!run(line).await.stdout.contains(&database), "{line}");
    }

    // The line is printed first, but output to a full disk does not keep the run from working.
    scenario.skip_days(1);
    scenario.shell("inboxd run >/dev/full", &[]).await;
    assert!(scenario.exists("inbox_2027_03_09").await);
}

#[tokio::test]
async fn a_pasted_command_changes_only_the_database_that_it_was_printed_for() {
    let site = Site::new().await;
    site.write(FILE, &format!("database.url = '{}'", site.staging.url));
    let production = state(&site.production.app).await;
    let policy = site.staging_policy().await;

    for line in [
        r#"inboxd --config "$FILE" unmanage --inbox inbox"#,
        r#"inboxd adopt --undo --inbox inbox -c "$FILE""#,
    ] {
        site.paste(&site.shell(line).await, "adopt").await;
        assert_eq!(site.staging_policy().await, policy);
    }

    let shorten = r#"inboxd --config "$FILE" policy --retention 1d"#;
    let warning = site.shell(shorten).await;
    site.paste(&warning, "pause").await;
    let status = r#"inboxd --config "$FILE" status || true"#;
    let status = site.shell(status).await;
    site.paste(&status, "policy").await;
    let resumed = site.paste(&status, "resume").await;
    assert_eq!(resumed, "Maintenance has resumed.\n");
    assert_eq!(site.staging_policy().await, policy);

    // The history is stored without the path, and printed with it.
    assert!(!site.staging_history().await.contains(".toml"));
    let history = site.shell(r#"inboxd --config "$FILE" history"#).await;
    assert!(history.contains("staging.toml' adopt"), "{history}");
    assert_eq!(state(&site.production.app).await, production);

    // The variable is still set when the command is pasted.
    let unmanaged = site.shell("inboxd unmanage --inbox inbox").await;
    assert!(unmanaged.contains("`inboxd adopt "), "{unmanaged}");
}

#[tokio::test]
async fn a_pasted_command_has_the_name_of_one_of_several_databases() {
    let site = Site::new().await;
    let (production_url, staging_url) = (&site.production.app.url, &site.staging.url);
    let config = format!("databases.a.url = '{production_url}'\ndatabases.b.url = '{staging_url}'");
    site.write(FILE, &config);
    let production = state(&site.production.app).await;

    let on_staging = r#"inboxd --config "$FILE" --database b"#;
    let shorten = format!("{on_staging} policy --retention 1d");
    let warning = site.shell(&shorten).await;
    for status in [r#"inboxd --config "$FILE""#, on_staging] {
        site.paste(&warning, "pause").await;
        let status = site.shell(&format!("{status} status || true")).await;
        assert!(status.contains("Using b (database staging at "), "{status}");
        let resumed = site.paste(&status, "resume").await;
        assert_eq!(resumed, "Maintenance has resumed.\n");
    }

    // This refusal repeats the operator's own command line.
    let table = "create table orders (id text primary key, number int not null unique)";
    site.staging.execute(table).await;
    let adopt = format!("{on_staging} adopt --inbox orders --accept-differences");
    let refusal = site.shell(&format!("! {adopt}")).await;
    let json = site.shell(&format!("! {adopt} --dry-run --json")).await;
    assert!(
        json.contains("--key id") && !json.contains(".toml"),
        "{json}"
    );
    let with_sql = site.shell(&format!("! {adopt} --dry-run --sql")).await;
    let with_sql = site.paste(&with_sql, "--key id").await;
    assert!(
        with_sql.contains("toml' --database b adopt --undo"),
        "{with_sql}"
    );
    site.paste(&refusal, "--key id").await;

    // A warning in the log has a command too.
    let init = format!("INBOXD_RETENTION=60d {on_staging} init --retention 30d >/dev/null");
    site.paste(&site.shell(&init).await, " run").await;
    assert_eq!(state(&site.production.app).await, production);
}

#[tokio::test]
async fn the_path_of_the_configuration_stays_out_of_data_and_of_the_texts_of_the_service() {
    let scenario = Scenario::inbox().await;
    let mut receiver = Receiver::start().await;
    let config = scenario.server.folder.join(FILE);
    std::fs::write(&config, &receiver.config).unwrap();
    let config = config.to_str().unwrap();
    let program = |line: &str| {
        let arguments = ["--config", config].into_iter().chain(line.split(' '));
        scenario
            .inboxd(&Vec::from_iter(arguments))
            .without_test_defaults()
    };
    // The table `filled` is not ready without a retention period, so its SQL is part of an error.
    let setup = "create table orders (id text primary key);
        create table filled (id text primary key);
        insert into filled values ('old');
        insert into inbox (message_id, topic)
        values ('00000000-0000-0000-0000-000000000001', '`inboxd run`')";
    scenario.app.execute(setup).await;

    let mut texts = Vec::new();
    for line in [
        "init --dry-run --inbox=new",
        "adopt --inbox=orders --dry-run --sql",
        "adopt --inbox=filled --dry-run --sql",
        "message 00000000-0000-0000-0000-000000000001",
        "unmanage --inbox=inbox --json",
        "status --json",
        "history --json",
    ] {
        let output = program(line).run().await;
        // An adoption's SQL follows this heading, and the commands before it do have the path.
        let text = output.stdout + &output.stderr;
        texts.push(text.rsplit("\nSteps:\n").next().unwrap().to_owned());
    }
    let service = program("serve").start();
    texts.push(receiver.wait_for("warning").await.to_string());
    for path in ["/v1/status", "/"] {
        texts.push(service.send("GET", path).await.text().await.unwrap());
    }

    for text in texts {
        let has_command = text.contains("inboxd run") || text.contains("inboxd adopt");
        assert!(has_command && !text.contains("staging.toml"), "{text}");
    }
}
