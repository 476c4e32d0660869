//! The first start of a service: `--init`, `--embedded`, tokens in variables, and sample messages.

use std::{fs::Permissions, os::unix::fs::PermissionsExt};

use tokio::process::Command;

use crate::support::{Database, database, eventually, inboxd, scenario::Scenario};

#[tokio::test]
async fn the_inbox_is_created_once_the_database_is_there() {
    let scenario = Scenario::empty().await;
    scenario.server.stop();
    let service = scenario.inboxd(&["serve", "--init"]).start();
    service.wait_for_status("failing").await;
    scenario.server.resume();
    scenario.app.wait_for_table("public.inbox").await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
}

#[tokio::test]
async fn the_inbox_is_created_once_a_missing_right_is_granted() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("create schema shop").await;
    let service = scenario
        .inboxd(&["serve", "--init", "--inbox", "shop.inbox"])
        .start();
    service.wait_for_status("failing").await;
    assert!(service.log().contains("could not set up the database"));
    scenario
        .admin
        .execute("grant all on schema shop to app")
        .await;
    scenario.app.wait_for_table("shop.inbox").await;
}

#[tokio::test]
async fn the_inbox_is_created_at_a_restart_with_corrected_settings() {
    let scenario = Scenario::empty().await;
    for mistake in [
        "[[inbox]]\ntable = 'first'\n[[inbox]]\nconsumer_roles = ['ap']",
        "[[inbox]]\nkeep_while = 'typo is null'",
    ] {
        let program = scenario.inboxd(&["serve", "--init"]);
        let service = program.config(mistake).start();
        let has_failed = async || service.log().contains("could not set up").then_some(());
        eventually("the setup fails", has_failed).await;
    }

    let corrected = "[[inbox]]\nconsumer_roles = ['app']";
    let program = scenario.inboxd(&["serve", "--init"]);
    let _service = program.config(corrected).start();
    scenario.app.wait_for_table("public.inbox").await;
}

#[tokio::test]
async fn a_signal_ends_a_service_that_waits_for_its_database() {
    let mut service = inboxd(&nowhere(), &["serve", "--init"]).start();
    service.wait_for_status("failing").await;
    service.signal("TERM");
    assert!(service.ended().await.success(), "{}", service.log());
}

#[tokio::test]
async fn a_restart_does_not_replace_a_dropped_inbox() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute("drop table inbox cascade").await;
    let service = scenario.inboxd(&["serve", "--init"]).start();
    service.wait_for_status("failing").await;
    assert!(!scenario.exists("public.inbox").await);
}

#[tokio::test]
async fn a_restart_does_not_take_back_an_unmanaged_inbox() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    let before = scenario.admin.schema(&[]).await;
    let service = scenario.inboxd(&["serve", "--init"]).start();
    eventually("the service answers", async || service.status().await).await;
    assert!(
        scenario.admin.schema(&[]).await == before,
        "{}",
        service.log()
    );
}

#[tokio::test]
async fn a_short_token_is_refused_with_the_name_of_its_variable() {
    let program = inboxd(&nowhere(), &["serve"]).env("INBOXD_ADMIN_TOKEN", "short");
    let output = program.run().await;
    output.fails(
        1,
        "INBOXD_ADMIN_TOKEN: a token must have at least 16 characters",
    );
}

#[tokio::test]
async fn a_first_look_needs_no_database() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
    let mut first_insert = None;
    // The data is kept, and so is a server that a killed process left behind.
    for (rows, signal) in [(1, "KILL"), (0, "TERM")] {
        let program =
            inboxd(&nowhere(), &["serve", "--embedded"]).env("XDG_DATA_HOME", folder.path());
        let mut service = program.start();
        let log = eventually("the printed commands", async || {
            Some(service.log()).filter(|log| log.contains("http://"))
        })
        .await;
        let line = |part| {
            log.lines()
                .map(str::trim)
                .find(|line| line.contains(part))
                .unwrap()
        };
        let insert = first_insert.get_or_insert(line("insert into").to_owned());
        let without_clause = insert.replace(" on conflict do nothing", "");
        let psql = format!(
            "{0} -v VERBOSITY=sqlstate -c \"$0\"; {0} -v VERBOSITY=sqlstate -c \"$1\"",
            line("psql -h")
        );
        let output = Command::new("sh")
            .args(["-c", &psql, insert, &without_clause])
            .output()
            .await
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(printed, format!("INSERT 0 {rows}\nERROR:  23505\n"));
        service.signal(signal);
        assert_eq!(
            service.ended().await.success(),
            signal == "TERM",
            "{}",
            service.log()
        );
    }
    let version = std::fs::read_to_string(folder.path().join("inboxd/data/PG_VERSION")).unwrap();
    let tested = database().await.major_version().await;
    assert_eq!(version.trim(), tested.to_string());
    let is_running = folder.path().join("inboxd/data/postmaster.pid").exists();
    assert!(!is_running, "PostgreSQL stops with the service");
}

#[tokio::test]
async fn the_quickstart_shows_messages_and_duplicates_and_its_buttons_need_no_token() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
    let mut service = inboxd(&nowhere(), &["serve", "--embedded", "--sample-messages"])
        .without_token()
        // Neither this URL nor DATABASE_URL is used, so they do not conflict.
        .config("database.url = 'postgres://elsewhere'")
        .env("XDG_DATA_HOME", folder.path())
        .start();
    let status = eventually("messages and fewer duplicates", async || {
        let status = service.status().await?;
        let count = |name: &str| status["inboxes"][0][name].as_u64();
        (1..count("new_per_minute")?)
            .contains(&count("duplicates_per_minute")?)
            .then_some(status)
    });
    let status = status.await;
    let page = service.send("GET", "/").await.text().await.unwrap();
    let run = service.send("POST", "/v1/runs").await;
    service.signal("TERM");
    assert!(service.ended().await.success(), "{}", service.log());
    assert!(page.contains("POST v1/runs"), "{page}");
    assert_eq!(run.status(), 202);
    assert_eq!(status["status"], "healthy");
}

#[tokio::test]
async fn a_symbolic_link_in_the_folder_of_the_private_server_is_not_followed() {
    let is_root = rustix::process::geteuid().is_root();
    // Only root has more rights than the owner of the folder. Nobody follows a link as the lock.
    let links = ["inboxd/lock", "inboxd/log", "inboxd"];
    for link in &links[..if is_root { 3 } else { 1 }] {
        let folder = tempfile::tempdir().unwrap();
        let (link, target) = (folder.path().join(link), folder.path().join("elsewhere"));
        std::fs::create_dir_all(link.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let program = inboxd(&nowhere(), &["serve", "--embedded"]);
        program
            .env("XDG_DATA_HOME", folder.path())
            .run()
            .await
            .fails(1, "symbolic link");
        assert!(!target.exists());
    }
}

#[tokio::test]
async fn sample_messages_never_go_to_a_configured_database() {
    let program = inboxd(&nowhere(), &["serve", "--sample-messages"]);
    program.run().await.fails(2, "--embedded");
}

fn nowhere() -> Database {
    Database::at("postgres://a@127.0.0.1:1/b")
}
