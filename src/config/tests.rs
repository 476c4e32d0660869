//! Precedence and error messages. `tests/behaviour/input.rs` tries random values on the program.

use super::*;
use crate::inbox::{Replica, ReplicaKind, Settings};

fn read(toml: &str, variables: &[(&str, &str)]) -> Result<Config, InvalidConfig> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, toml).unwrap();
    let variables = variables
        .iter()
        .map(|&(name, value)| (name.into(), value.into()));
    Config::load(
        Some(file.path()),
        &Environment::new(variables),
        &Flags::default(),
    )
}

fn problems(toml: &str) -> Vec<String> {
    read(toml, &[]).err().map_or(Vec::new(), |error| error.0)
}

fn settings(config: &Config) -> Settings {
    let layers = config.layers.clone();
    let replica = Replica::new(ReplicaKind::Job, layers);
    replica.settings(&QualifiedName::default_inbox())
}

#[test]
fn a_missing_setting_gets_no_default() {
    let config = read(
        "[[inbox]]",
        &[("INBOXD_RETENTION", ""), ("INBOXD_PORT_8087_TCP", "1")],
    );
    assert_eq!(settings(&config.unwrap()), Settings::default());
}

#[test]
fn the_environment_overrides_the_file() {
    let file = "database.url = 'postgres://h/file'\nschedule.cron = '0 * * * *'\n\
                [[inbox]]\nahead = 2\nretention = '9d'";
    let variables = [
        ("DATABASE_URL", "postgres://h/variable"),
        ("INBOXD_SCHEDULE__CRON", "5 * * * *"),
        ("INBOXD_AHEAD", "3"),
        ("INBOXD_CONSUMER_ROLES", "a, b"),
    ];
    let config = read(file, &variables).unwrap();
    let expected = "ahead = 3\nretention = '9d'\nconsumer_roles = ['a', 'b']";
    assert_eq!(settings(&config), toml::from_str(expected).unwrap());
    assert_eq!(
        config.database.unwrap().to_string(),
        "database variable at h:5432"
    );
    assert_eq!(config.cron.to_string(), "5 * * * *");
}

#[test]
fn every_problem_is_reported_at_once_with_its_key() {
    let found = problems(
        "[[inbox]]\ntable = 'a.b.c'\n\
         [[inbox]]\ntable = 'b'\nahead = 0\nretension = '7d'\nretention = '7 dys'\n\
         [http]\nlisten = 'localhost'\nadmin_tokens = ['secret']\n\
         [database]\nurl = 'secret'\n[webhook]\nurl = 'ftp://secret'",
    );
    insta::assert_snapshot!("problems", found.join("\n"));
}

#[test]
fn single_brackets_get_the_right_spelling() {
    assert!(
        problems("[inbox]\nretention = '30d'")
            .concat()
            .contains("[[inbox]]")
    );
}

#[test]
fn a_variable_does_not_hide_a_section_of_the_wrong_type() {
    let variables = [("INBOXD_WEBHOOK__URL", "https://example.org")];
    assert!(read("webhook = 'https://example.org'", &variables).is_err());
}

#[test]
fn a_schedule_must_fire_before_the_partitions_run_out() {
    let schedule = |cron| problems(&format!("[schedule]\ncron = '{cron}'"));
    for accepted in ["*/10 * * * *", "30 */10 * * * *", "0 3 * * *", "0 3 * * 1"] {
        assert_eq!(schedule(accepted), [""; 0]);
    }
    for refused in [
        "0 3 1 * *",
        "0 3 1,8,15,22 * *",
        "0 0 29 2 *",
        "0 0 31 2 *",
        "61 * * * *",
        "hourly",
    ] {
        assert_eq!(schedule(refused).len(), 1, "{refused}");
    }
}

#[test]
fn the_example_in_deploy_changes_nothing_and_shows_the_defaults() {
    let example = include_str!("../../deploy/inboxd.toml");
    assert_eq!(settings(&read(example, &[]).unwrap()), Settings::default());
    let is_setting = |text: &&str| text.split(' ').nth(1) == Some("=");
    let lines = example
        .lines()
        .map(|line| line.strip_prefix("# ").filter(is_setting).unwrap_or(line));
    let config = read(&lines.collect::<Vec<_>>().join("\n"), &[]).unwrap();
    assert_eq!(
        Policy::unknown().with(&settings(&config)),
        Policy::default()
    );
    assert_eq!(
        config.http.read_tokens.len() + config.http.admin_tokens.len(),
        2
    );
    assert!(config.database.is_some() && config.webhook_url.is_some());
}
