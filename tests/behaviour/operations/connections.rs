//! Connections as psql makes them, and connections that become silent or read-only.

use std::os::unix::fs::PermissionsExt;

use crate::support::{
    Output, Proxy,
    scenario::{FIRST_PARTITION, Scenario},
};

async fn run_at(scenario: &Scenario, url: &str) -> Output {
    scenario
        .inboxd(&["run"])
        .env("DATABASE_URL", url)
        .run()
        .await
}

fn url(port: u16) -> String {
    format!("postgres://app@127.0.0.1:{port}/postgres")
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_goes_on_after_an_answer_was_swallowed() {
    // The second statement has a timeout of many minutes.
    for statement in ["attach partition", "fingerprints bytea"] {
        let scenario = Scenario::first_partition_due().await;
        let proxy = Proxy::start(scenario.server.port).await;
        proxy.swallow_answer_to(statement);
        let service = scenario
            .inboxd(&["serve"])
            .env("DATABASE_URL", url(proxy.port))
            .start();
        scenario
            .wait_for("select from inboxd.runs where error ->> 'message' ~ 'no answer'")
            .await;
        let next_run = "select from inboxd.runs where finished_at is not null and error is null
                        and id > (select min(id) from inboxd.runs where error is not null)";
        scenario.wait_for(next_run).await;
        service.wait_for_status("healthy").await;
        assert!(!scenario.exists(FIRST_PARTITION).await);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_signal_ends_a_run_whose_connection_is_silent() {
    let scenario = Scenario::first_partition_due().await;
    let proxy = Proxy::start(scenario.server.port).await;
    proxy.swallow_answer_to("attach partition");
    let mut run = scenario
        .inboxd(&["run"])
        .env("DATABASE_URL", url(proxy.port))
        .start();
    scenario
        .wait_for("select from pg_class where relname = 'inbox_2027_03_18'")
        .await;
    run.signal("TERM");
    assert_eq!(run.ended().await.code(), Some(1), "{}", run.log());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_statement_is_not_taken_for_silence() {
    let scenario = Scenario::inbox().await;
    let slow = "create function slow() returns trigger language plpgsql
                    as 'begin perform pg_sleep(10); return null; end';
                create trigger slow before insert on inboxd.runs execute function slow()";
    scenario.app.execute(slow).await;
    scenario.run().await;
}

#[tokio::test]
async fn a_service_follows_a_switchover_between_two_hosts() {
    let scenario = Scenario::inbox().await;
    let (first, second) = (&scenario.server, scenario.server.standby());
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", first.port, second.port);
    let both = format!("postgres://app@{hosts}/postgres?target_session_attrs=read-write");
    let service = scenario
        .inboxd(&["serve"])
        .env("DATABASE_URL", both)
        .start();
    service.wait_for_status("healthy").await;

    first.stop();
    service.wait_for_status("failing").await;
    assert!(service.send("GET", "/livez").await.status().is_success());
    first.follow(&second);
    second.promote();
    service.wait_for_status("healthy").await;

    scenario.skip_days(1);
    second.clock.set(first.clock.now());
    // The first host is the standby now, so the partition gets there through the second.
    scenario
        .wait_for("select from pg_class where relname = 'inbox_2027_03_09'")
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_leaves_a_standby_when_its_address_leads_to_the_primary() {
    let scenario = Scenario::inbox().await;
    let standby = scenario.server.standby();
    let proxy = Proxy::start(standby.port).await;
    let service = scenario
        .inboxd(&["serve"])
        .env("DATABASE_URL", url(proxy.port))
        .start();
    assert!(
        service
            .wait_for_status("failing")
            .await
            .to_string()
            .contains("read-only")
    );
    proxy.redirect(scenario.server.port);
    service.wait_for_status("healthy").await;
}

#[tokio::test]
async fn the_password_file_is_read_for_each_connection() {
    let scenario = Scenario::inbox().await;
    let rules = "host all postgres all trust\nhost all all all scram-sha-256";
    std::fs::write(scenario.server.folder.join("data/pg_hba.conf"), rules).unwrap();
    scenario.admin.execute("select pg_reload_conf()").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    let rotate = async |password: &str| {
        std::fs::write(
            &file,
            format!("{password}\n127.0.0.1:*:postgres:app:{password}\n"),
        )
        .unwrap();
        scenario
            .admin
            .execute(&format!("alter role app password '{password}'"))
            .await;
    };
    rotate("first-secret").await;
    let service = scenario
        .inboxd(&["serve"])
        .env("PGPASSFILE", file.path())
        .start();
    service.wait_for_status("healthy").await;
    rotate("second-secret").await;
    scenario.skip_days(1);
    scenario
        .wait_for("select from pg_class where relname = 'inbox_2027_03_09'")
        .await;
    assert!(
        !service.log().contains("secret"),
        "the file's bad line: {}",
        service.log()
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn sockets_and_silent_hosts_work_as_in_psql() {
    let scenario = Scenario::inbox().await;
    let (port, socket) = (scenario.server.port, scenario.server.folder.display());
    let silent = Proxy::start(port).await;
    silent.mute();
    for url in [
        format!("postgres://app@/postgres?host={socket}&port={port}"),
        format!("postgres:///postgres?host={socket}&port={port}&user=app&sslmode=require"),
        format!(
            "postgresql://app@127.0.0.1:1,127.0.0.1:{port}/postgres?options=-c%20work_mem%3D1MB"
        ),
        format!(
            "postgres://app@127.0.0.1:{},localhost:{port}/postgres?connect_timeout=5",
            silent.port
        ),
    ] {
        run_at(&scenario, &url).await.success();
    }
}

#[tokio::test]
async fn no_command_request_or_shutdown_abandons_its_connection() {
    let scenario = Scenario::empty().await;
    for command in ["init", "status", "repair", "history"] {
        scenario.ok(&[command]).await;
    }
    let failure = scenario.inboxd(&["policy", "--keep-while=nonsense"]);
    failure.run().await.fails(1, "nonsense");

    let mut service = scenario.serve().await;
    assert!(service.send("GET", "/v1/plan").await.status().is_success());
    // The shutdown interrupts a health check in the middle of a statement.
    let lock = scenario.open_transaction("lock table inboxd.events").await;
    let waiting = "select from pg_stat_activity
        where application_name = 'inboxd' and wait_event_type = 'Lock'";
    scenario.wait_for(waiting).await;
    service.signal("TERM");
    sqlx::Connection::close(lock).await.unwrap();
    assert!(service.ended().await.success());

    scenario.admin.wait_for_end_of_inboxd().await;
    let unclean = "select sessions_abandoned + sessions_fatal from pg_stat_database
        where datname = current_database()";
    assert_eq!(scenario.admin.value::<i64>(unclean).await, 0);
}
