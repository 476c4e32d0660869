//! No value of a flag, a setting or a URL makes the program panic or print a secret.

use proptest::{
    prelude::*,
    strategy::ValueTree,
    test_runner::{Config, TestRunner},
};

use crate::support::{Program, database, inboxd, scenario::Scenario};

const SECRET: &str = "hunter2";

/// Each value replaces the `_`.
const ARGUMENTS: [&str; 22] = [
    "_",
    "status _",
    "status --config _",
    "hold _",
    "release 2027-03-01 --inbox _",
    "message _",
    "pause --for _",
    "plan --days _",
    "plan --inbox _",
    "plan --ahead _",
    "plan --retention _",
    "plan --removal-delay _",
    "plan --on-expiry _",
    "policy --retention _",
    "plan --partition-by _",
    "plan --consumer-roles _",
    "adopt --inbox inbox --dry-run --lock-timeout _",
    "acknowledge _",
    "hold 2027-03-01 --reason _",
    "message 1 --forget --reason _",
    "plan --partition-schema _",
    "adopt --inbox inbox --dry-run --key _",
];

const VARIABLES: &str = "DATABASE_URL INBOXD_CONFIG INBOXD_LOG INBOXD_TABLE INBOXD_RETENTION \
    INBOXD_AHEAD INBOXD_UNKNOWN INBOXD_SCHEDULE__CRON INBOXD_HTTP__LISTEN INBOXD_WEBHOOK__URL \
    INBOXD_HTTP__ADMIN_TOKENS INBOXD_INBOX__RETENTION PGPASSWORD PGCONNECT_TIMEOUT";

const SETTINGS: [&str; 14] = [
    "_",
    "database = _",
    "database.url = _",
    "inbox = [_]",
    "[[inbox]]\ntable = _",
    "[[inbox]]\nretention = _",
    "[[inbox]]\nahead = _",
    "[[inbox]]\non_expiry = _",
    "[[inbox]]\nconsumer_roles = _",
    "schedule.cron = _",
    "http.listen = _",
    "http.admin_tokens = [_]",
    "http.read_tokens = [{ token = _ }]",
    "webhook.url = _",
];

fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        3 => "postgres://app:[0-9/@?#%:&=' ]{0,2}hunter2[/@?#%:&=\" ]{0,2}@127\\.0\\.0\\.1:1/db",
        1 => "(postgres://127\\.0\\.0\\.1:1/db\\?|host=127\\.0\\.0\\.1 port=1[ ;])\
              (ssl)?password=hunter2",
        3 => "-?(0|1|65536|99999999999|18446744073709551615)(|ns|ms|s|d|y)( 1000000000ns)?",
        1 => "(\\+262142|-262143|0000|9999)-(01-01|12-31)",
        1 => "([0-9*/,L#W?-]{1,3} ){5,7}",
        1 => "\\PC{0,12}",
    ]
}

#[tokio::test]
#[ignore = "slow"]
async fn no_value_causes_a_panic_or_shows_a_secret() {
    let scenario = Scenario::inbox().await;
    let mut runner = TestRunner::new(Config::default());
    let mut next = || value().new_tree(&mut runner).unwrap().current();
    let rounds = std::env::var("PROPTEST_CASES").map_or(8, |cases| cases.parse().unwrap());
    for _ in 0..rounds {
        for line in ARGUMENTS {
            let value = next();
            let words: Vec<_> = line
                .split(' ')
                .map(|word| if word == "_" { &value } else { word })
                .collect();
            check(scenario.inboxd(&words), line, &value).await;
        }
        for name in VARIABLES.split(' ') {
            let value = next();
            check(scenario.inboxd(&["plan"]).env(name, &value), name, &value).await;
        }
        for line in SETTINGS {
            let (before, after) = line.rsplit_once('_').unwrap();
            for value in [next(), format!("\"{}\"", next())] {
                let file = format!("{before}{value}{after}");
                let mut program = scenario.inboxd(&["plan"]).config(&file);
                if line.starts_with("database") {
                    // The variable would be refused before the setting is used.
                    program = program.env("DATABASE_URL", "");
                }
                check(program, line, &value).await;
            }
        }
    }
}

#[tokio::test]
async fn a_duration_that_overflows_is_refused_everywhere() {
    let database = database().await;
    let value = "18446744073709551615s 1000000000ns";
    for (command, flag, code) in [
        ("pause", "--for", 2),
        ("adopt", "--lock-timeout", 2),
        ("plan", "--retention", 2),
        ("plan", "--removal-delay", 2),
    ] {
        let output = inboxd(&database, &[command, flag, value]).run().await;
        output.fails(code, "expected a duration");
    }
    let serve = inboxd(&database, &["serve"]).config(&format!("observer.interval = '{value}'"));
    serve.run().await.fails(1, "expected a duration");
}

async fn check(program: Program, place: &str, value: &str) {
    let output = program.run().await;
    let text = format!("{output:?}");
    let is_sound = matches!(output.code, Some(0..=3)) && !text.contains(SECRET);
    assert!(is_sound, "{place} with {value:?}: {text}");
}

#[tokio::test]
async fn a_token_in_the_place_of_its_source_is_not_shown() {
    let database = database().await;
    for source in [
        "'_'",
        "{ name = '_' }",
        "{ name = 'a', file = '_' }",
        "{ name = 'a', variable = '_' }",
    ] {
        let config = format!("http.admin_tokens = [{}]", source.replace('_', SECRET));
        let output = inboxd(&database, &["serve"]).config(&config).run().await;
        output.fails(1, "http.admin_tokens[0]");
        assert!(!output.stderr.contains(SECRET), "{output:?}");
    }
}

#[tokio::test]
async fn status_ends_with_3_if_the_health_is_unknown() {
    let database = database().await;
    let status = || inboxd(&database, &["status"]);
    status().config("[inbox]").run().await.fails(3, "[[inbox]]");
    status()
        .env("DATABASE_URL", "")
        .run()
        .await
        .fails(3, "set DATABASE_URL");
    inboxd(&database, &["status", "--jsno"])
        .run()
        .await
        .fails(3, "--json");
}

#[tokio::test]
async fn a_misspelt_variable_is_named() {
    let output = inboxd(&database().await, &["init"])
        .env("INBOXD_RETENSION", "30d")
        .run()
        .await;
    assert!(
        output.stderr.contains("INBOXD_RETENSION is not a setting"),
        "{output:?}"
    );
}
