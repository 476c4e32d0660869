//! The health status agrees with a consumer's own insert, whatever other roles exist. No remedy
//! orders a change to a role that inboxd has only taken for a consumer.

use serde_json::Value;
use sqlx::ConnectOptions;

use crate::support::{
    docs,
    scenario::{Scenario, attempt_on, insert},
};

const READ_ONLY: &str = "set default_transaction_read_only = on";
const IF_RETIRED: &str = "If this restriction is meant to keep all consumers off this server, for \
    example to retire it, change nothing.";
const TEAM: &str = "create role team; create role billing login in role team";

/// An inbox of `app` with these consumer roles. The statements run before `init`.
async fn inbox_after(statements: &str, consumer_roles: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.admin.execute(statements).await;
    let flag = format!("--consumer-roles={consumer_roles}");
    scenario.inboxd(&["init", "--ahead=1", &flag]).run().await;
    scenario
}

async fn can_insert(scenario: &Scenario, consumer: &str) -> bool {
    match scenario.admin.as_role(consumer).options.connect().await {
        Ok(mut session) => attempt_on(&mut session, &insert(1)).await.is_ok(),
        Err(_) => false,
    }
}

async fn status_as(scenario: &Scenario, login: &str) -> Value {
    let status = scenario.inboxd_as(login, &["status", "--json"]);
    status.run().await.json()
}

async fn assert_works(scenario: &Scenario, consumer: &str, login_of_inboxd: &str) {
    assert!(can_insert(scenario, consumer).await);
    let status = status_as(scenario, login_of_inboxd).await;
    assert_eq!(status["status"], "healthy", "{}", status["problems"]);
}

async fn assert_fails(scenario: &Scenario, consumer: &str, login: &str, kind: &str) -> String {
    assert!(!can_insert(scenario, consumer).await);
    only_failure(scenario, login, kind).await
}

/// Returns the detail and the remedy of the only problem, which is failing and has this kind.
async fn only_failure(scenario: &Scenario, login: &str, kind: &str) -> String {
    let status = status_as(scenario, login).await;
    assert_eq!(status["status"], "failing");
    let [problem] = status["problems"].as_array().unwrap().as_slice() else {
        panic!("{}", status["problems"]);
    };
    assert_eq!(problem["kind"], kind, "{problem}");
    let text = |field: &str| problem[field].as_str().unwrap();
    format!("{}\n{}", text("detail"), text("remedy"))
}

fn assert_offers_only_to_a_consumer(text: &str, cure: &str) {
    let remedy =
        format!("\n{IF_RETIRED} Otherwise, if the role billing belongs to a consumer, {cure}");
    assert!(text.contains(&remedy), "{text}");
}

#[tokio::test]
async fn people_and_former_consumers_raise_no_alarm_beside_a_working_owner() {
    let scenario = Scenario::inbox().await;
    let others = format!(
        "create role person login in role app; alter role person {READ_ONLY};
         create role writer login in role pg_write_all_data; alter role writer {READ_ONLY};
         create role readers; create role reader login in role app, readers;
         alter role reader set role readers;
         create role former login; grant insert on inbox to former; alter role former {READ_ONLY}"
    );
    scenario.admin.execute(&others).await;
    assert_works(&scenario, "app", "app").await;

    let overridden = format!(
        "alter role app set default_transaction_read_only = off;
         alter database postgres {READ_ONLY}"
    );
    scenario.admin.execute(&overridden).await;
    assert_works(&scenario, "app", "app").await;
    scenario.ok(&["run"]).await;
}

#[tokio::test]
async fn neither_an_indirect_member_nor_a_superuser_hides_the_setting_of_the_application() {
    let roles = "create role staff in role app; create role person login in role staff";
    let scenario = inbox_after(roles, "").await;
    let harm = format!("alter role app {READ_ONLY}");
    scenario.admin.execute(&harm).await;

    for login in ["person", "postgres"] {
        assert_fails(&scenario, "app", login, "setting").await;
    }
    scenario.follow_remedy().await;
    assert_works(&scenario, "app", "app").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_member_that_does_not_inherit_is_a_login_of_its_own() {
    let roles = "create role worker login noinherit in role app";
    let scenario = inbox_after(roles, "").await;
    let changes = format!("grant insert on inbox to worker; alter role app {READ_ONLY}");
    scenario.admin.execute(&changes).await;
    assert_works(&scenario, "worker", "postgres").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_owner_of_the_database_is_a_member_of_pg_database_owner() {
    let scenario = inbox_after("", "pg_database_owner").await;
    let harm = format!("alter role app {READ_ONLY}");
    scenario.admin.execute(&harm).await;
    assert_fails(&scenario, "app", "postgres", "setting").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_setting_of_the_database_stops_a_consumer_that_only_has_grants() {
    let scenario = inbox_after("create role worker login", "").await;
    let mut admin = scenario.admin.connect().await;
    for setting in [READ_ONLY, "set statement_timeout = 1"] {
        let harm = format!(
            "grant insert on inbox to worker;
             alter database postgres reset all; alter database postgres {setting}"
        );
        attempt_on(&mut admin, &harm).await.unwrap();

        // Whether the timeout cancels a statement depends on timing. So the test makes no insert,
        // and turns the timeout off for the statement with which inboxd overrides it.
        let url = format!("{}&options=-c%20statement_timeout%3D0", scenario.app.url);
        let status = scenario.inboxd(&["status", "--json"]);
        let status = status.env("DATABASE_URL", url).run().await.json();
        assert_eq!(status["problems"][0]["kind"], "setting", "{status}");
    }
}

#[tokio::test]
async fn a_person_in_the_role_of_the_application_can_be_locked_out() {
    let roles = "create role team role app; create role person login in role app";
    let scenario = inbox_after(roles, "team").await;
    scenario.ok(&["run"]).await;
    scenario.admin.execute("alter role person nologin").await;
    assert_works(&scenario, "app", "app").await;

    scenario.admin.execute("drop role person").await;
    assert_works(&scenario, "app", "app").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restriction_on_a_listed_login_is_failing_and_its_remedy_begins_with_a_warning() {
    let roles = format!("create role consumer login; alter role consumer {READ_ONLY}");
    let scenario = inbox_after(&roles, "consumer").await;
    let text = assert_fails(&scenario, "consumer", "app", "setting").await;
    let remedy = format!("\n{IF_RETIRED} Otherwise run `begin read write");
    assert!(text.contains(&remedy), "{text}");
    scenario.follow_remedy().await;
    assert_works(&scenario, "consumer", "app").await;

    scenario.ok(&["run"]).await;
    scenario.admin.execute("alter role consumer nologin").await;
    let text = assert_fails(&scenario, "consumer", "app", "access").await;
    let remedy = format!("\n{IF_RETIRED} Otherwise run `alter role \"consumer\" login`.");
    assert!(text.ends_with(&remedy), "{text}");
    scenario.follow_remedy().await;

    // A missing policy has a warning of its own. The condition returns if a grant is missing too.
    let warning = "The following policy accepts every row. If the role had a stricter policy, \
                   restore that instead. Otherwise run `";
    let secure = "alter table inbox enable row level security";
    scenario.app.execute(secure).await;
    let remedy = scenario.remedy().await;
    assert!(remedy.starts_with(warning), "{remedy}");

    let revoke = "revoke insert on inbox from consumer";
    scenario.app.execute(revoke).await;
    let remedy = scenario.remedy().await;
    let both = format!("{IF_RETIRED} {warning}grant insert");
    assert!(remedy.starts_with(&both), "{remedy}");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_setting_of_a_member_is_to_be_reset_only_if_that_member_is_a_consumer() {
    let scenario = inbox_after(&format!("{TEAM}; alter role billing {READ_ONLY}"), "team").await;
    let text = assert_fails(&scenario, "billing", "app", "setting").await;
    assert_offers_only_to_a_consumer(&text, "run `begin read write");
    scenario.follow_remedy().await;
    assert_works(&scenario, "billing", "app").await;
}

#[tokio::test]
async fn the_last_member_of_a_group_is_to_be_restored_only_if_it_is_a_consumer() {
    let roles = format!("{TEAM}; create role mail login in role team");
    let scenario = inbox_after(&roles, "team").await;
    for harm in [
        "revoke team from billing, mail",
        "alter role billing nologin",
    ] {
        scenario.admin.execute(harm).await;
        let text = assert_fails(&scenario, "billing", "app", "access").await;
        assert!(text.starts_with("No member of the consumer role team works"));
        assert!(text.contains("was billing.\n"), "{text}");
        assert_offers_only_to_a_consumer(&text, "run `");

        scenario.follow_remedy().await;
        assert_works(&scenario, "billing", "app").await;
    }
}

#[tokio::test]
async fn inboxd_forgets_a_dropped_member_if_the_consumer_roles_are_emptied_and_set_again() {
    let scenario = inbox_after(TEAM, "team").await;
    scenario.admin.execute("drop role billing").await;
    let text = assert_fails(&scenario, "billing", "app", "access").await;
    assert!(text.starts_with("No member of the consumer role team works"));
    assert_offers_only_to_a_consumer(&text, "restore it");

    let page = docs::section("troubleshooting.md", "Inserts fail or wait");
    let mut code = page.split('`');
    let empty = code.find(|code| code.starts_with("inboxd policy")).unwrap();
    let way_out = format!("{empty}; inboxd policy --consumer-roles team; inboxd status");
    let output = scenario.shell(&way_out, &[]).await;
    assert!(output.status.success(), "{output:?}");
}

/// Prepares the roles of `deploy/roles.sql`, with inboxd as a member of the application `orders`.
async fn roles_of_deploy() -> Scenario {
    let scenario = Scenario::empty().await;
    let admin = &scenario.admin;
    let roles = include_str!("../../../deploy/roles.sql");
    admin.psql(roles).await.unwrap();
    let application = "create role orders login in role inbox_consumer; grant orders to inboxd;
        grant create on schema public to orders; grant create on database postgres to orders";
    admin.execute(application).await;
    scenario
}

async fn assert_inboxd_does_not_hide(scenario: &Scenario, harm: &str, kind: &str) {
    assert_works(scenario, "orders", "inboxd").await;
    let harm = format!("alter role orders {harm}");
    scenario.admin.execute(&harm).await;
    assert_fails(scenario, "orders", "inboxd", kind).await;
    scenario.follow_remedy().await;
    assert_works(scenario, "orders", "inboxd").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_login_of_inboxd_does_not_hide_the_faults_of_the_application_after_init() {
    let scenario = roles_of_deploy().await;
    let init = scenario.inboxd_as("inboxd", &["init", "--consumer-roles=inbox_consumer"]);
    init.run().await.success();

    assert_inboxd_does_not_hide(&scenario, READ_ONLY, "setting").await;
    assert_inboxd_does_not_hide(&scenario, "nologin", "access").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_login_of_inboxd_does_not_hide_the_setting_of_the_application_after_an_adoption() {
    let scenario = roles_of_deploy().await;
    let table = "create table inbox (message_id uuid primary key, topic text)";
    scenario.admin.as_role("orders").execute(table).await;
    let roles = "--consumer-roles=inbox_consumer";
    let adopt = scenario.inboxd_as("inboxd", &["adopt", "--inbox=inbox", "--yes", roles]);
    adopt.run().await.success();

    assert_inboxd_does_not_hide(&scenario, READ_ONLY, "setting").await;
}

#[tokio::test]
async fn a_read_only_login_for_monitoring_is_told_to_use_another_login() {
    let scenario = Scenario::inbox().await;
    let monitor = format!(
        "create role monitor login in role pg_read_all_data; alter role monitor {READ_ONLY}"
    );
    scenario.admin.execute(&monitor).await;

    let text = only_failure(&scenario, "monitor", "insert").await;
    let advice = "or only inboxd's login is read-only.\n\
                  If only that login is read-only, and no consumer uses it, use another login for \
                  inboxd. If the server is a standby, connect inboxd and the consumers to the \
                  primary. Otherwise, unless writes were stopped on purpose, reset";
    assert!(text.contains(advice), "{text}");
    assert_works(&scenario, "app", "app").await;
}
