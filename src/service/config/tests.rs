//! Tests which source of a setting wins, and the error messages for invalid settings.

use super::*;
use crate::service::{
    inbox::{Policy, QualifiedName, Settings},
    plan::Cron,
};

fn load_config(toml: &str, variables: &[(&str, &str)]) -> anyhow::Result<Config> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, toml).unwrap();
    let variables = variables
        .iter()
        .map(|&(name, value)| (name.into(), value.into()));
    Config::load(
        Some(file.path()),
        variables.collect(),
        Settings::default(),
        None,
    )
}

fn policy_of_new_inbox(config: Config) -> Policy {
    let settings = config.scope.settings_for(&QualifiedName::default_inbox());
    settings.apply_to_new(&Policy::unknown())
}

#[test]
fn a_variable_outranks_the_file() {
    let file = "database.url = 'postgres://h/file'\nschedule.cron = '0 * * * *'";
    let variables = [
        ("INBOXD_DATABASE__URL", "postgres://h/variable"),
        ("INBOXD_SCHEDULE__CRON", "5 * * * *"),
    ];
    let config = load_config(file, &variables).unwrap();
    assert_eq!(
        config.targets[0].database.to_string(),
        "database variable at h:5432"
    );
    assert_eq!(config.schedule.cron.to_string(), "5 * * * *");
}

#[test]
fn two_sources_of_the_url_are_refused_unless_they_agree_or_are_the_same_setting() {
    let folder = tempfile::tempdir().unwrap();
    let url = |database: &str| format!("postgres://app:secret@h/{database}");
    let file = |database: &str| {
        let path = folder.path().join(database);
        std::fs::write(&path, url(database)).unwrap();
        path.display().to_string()
    };
    // A source in capitals is a variable, and any other is a key in the configuration file.
    let load = |sources: [(&str, &str); 2]| {
        let (mut toml, mut variables) = (String::new(), Vec::new());
        for (source, database) in sources {
            let is_file = source.to_lowercase().ends_with("file");
            let value = if is_file {
                file(database)
            } else {
                url(database)
            };
            if source == source.to_uppercase() {
                variables.push((source, value));
            } else {
                toml += &format!("{source} = '{value}'\n");
            }
        }
        let variables = Vec::from_iter(variables.iter().map(|(name, value)| (*name, &**value)));
        load_config(&toml, &variables)
    };

    let (shell, named) = ("DATABASE_URL", "databases.a.url");
    let (url_key, url_variable) = ("database.url", "INBOXD_DATABASE__URL");
    let (file_key, file_variable) = ("database.file", "INBOXD_DATABASE__FILE");
    let url_or_file = Some("set either url or file");
    // The error if the two name different databases, and whether they may name the same one.
    for (first, second, error, may_agree) in [
        (
            shell,
            url_key,
            Some("DATABASE_URL and database.url are both set"),
            true,
        ),
        (
            shell,
            url_variable,
            Some("DATABASE_URL and database.url (from INBOXD_DATABASE__URL)"),
            true,
        ),
        (
            shell,
            file_key,
            Some("DATABASE_URL and database.file are"),
            false,
        ),
        (
            shell,
            file_variable,
            Some("DATABASE_URL and database.file (from INBOXD_DATABASE__FILE)"),
            false,
        ),
        (shell, named, Some("DATABASE_URL and [databases]"), false),
        (url_key, url_variable, None, true),
        (url_key, file_key, url_or_file, false),
        (url_key, file_variable, url_or_file, false),
        (url_key, named, Some("database.url and [databases]"), false),
        (url_variable, file_key, url_or_file, false),
        (url_variable, file_variable, url_or_file, false),
        (url_variable, named, Some("URL) and [databases]"), false),
        (file_key, file_variable, None, true),
        (
            file_key,
            named,
            Some("database.file and [databases]"),
            false,
        ),
        (file_variable, named, Some("FILE) and [databases]"), false),
    ] {
        let agreeing = load([(first, "one"), (second, "one")]);
        assert_eq!(agreeing.is_ok(), may_agree, "{first} and {second}");

        let outcome = match load([(first, "one"), (second, "two")]) {
            Ok(config) => config.targets[0].database.to_string(),
            Err(error) => format!("{error:#}"),
        };
        let expected = error.unwrap_or("database two at h:5432");
        assert!(
            outcome.contains(expected),
            "{first} and {second}: {outcome}"
        );
        assert!(
            !outcome.contains("secret") && !outcome.contains("://"),
            "{outcome}"
        );
    }
}

#[test]
fn the_refusal_of_database_url_says_to_unset_it_and_what_the_other_choice_does() {
    let refusal = |toml, url| {
        let error = load_config(toml, &[("DATABASE_URL", url)]).err();
        error.unwrap().to_string()
    };
    for (toml, setting) in [
        ("database.url = 'postgres://h/staging'", "database.url"),
        ("database.file = 'url'", "database.file"),
        ("databases.a.file = 'url'", "[databases]"),
    ] {
        let error = refusal(toml, "postgres://h/production");
        let choices = format!(
            "are both set. To use the configured database, unset DATABASE_URL. If you remove \
             {setting} instead, the whole configuration, including any retention period, applies \
             to the database in DATABASE_URL"
        );
        assert!(error.ends_with(&choices), "{error}");
    }

    // Unsetting the variable would not end this conflict.
    let toml = "database.url = 'postgres://h/same'\ndatabases.a.file = 'url'";
    let error = refusal(toml, "postgres://h/same");
    assert!(error.ends_with("database.url and [databases] are both set: remove one of them"));
}

#[test]
fn an_error_has_the_key_and_the_remedy_but_not_the_value() {
    for (file, expected) in [
        (
            "[inbox]\nretention = 'secret'",
            "begin each inbox with [[inbox]]",
        ),
        (
            "[[inbox]]\ntable = 'secret.b.c'",
            "inbox[0].table: not a valid name",
        ),
        (
            "[[inbox]]\nretention = 'secret'",
            "retention: expected a duration",
        ),
        ("[[inbox]]\nretention = 7", r#"such as "36h" or "7d""#),
        (
            "retention = 'secret'",
            "retention: there is no such setting",
        ),
        ("[[inbox]]\nahead = '7d'", "a number of days, such as 7"),
        ("[[inbox]]\nconsumer_roles = 3", "a list in square brackets"),
        ("http.listen = 8087", r#"such as "127.0.0.1:8087""#),
        ("http.listen = 'secret'", "http.listen: expected an address"),
        (
            "http.admin_tokens = ['secret']",
            "[0]: expected the file or variable that holds the token",
        ),
        (
            "database.url = 'secret'",
            "database.url: the value must be a URL",
        ),
        (
            "webhook.url = 'ftp://secret'",
            "webhook.url: expected a URL",
        ),
        (
            "databases.a.url = 'secret'",
            "databases.a: the value must be a URL",
        ),
        (
            "database = { url = 'secret', file = 'secret' }",
            "either url or file",
        ),
        ("databases.A.url = 'postgres://secret'", "lowercase letters"),
        ("\nwebhook.url = secret", "line 2"),
    ] {
        let error = format!("{:#}", load_config(file, &[]).err().unwrap());
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{error}"
        );
    }
}

#[test]
fn each_setting_of_an_inbox_is_also_a_variable() {
    let variables = [
        ("INBOXD_RETENTION", "30d"),
        ("INBOXD_AHEAD", "3"),
        ("INBOXD_REMOVAL_DELAY", "0s"),
        ("INBOXD_ON_EXPIRY", "keep"),
        ("INBOXD_CONSUMER_ROLES", "billing, mail"),
        ("INBOXD_PARTITION_SCHEMA", "2027"),
        ("INBOXD_KEEP_WHILE", "true"),
    ];
    let file = "[[inbox]]
        retention = '30d'
        ahead = 3
        removal_delay = '0s'
        on_expiry = 'keep'
        consumer_roles = ['billing', 'mail']
        partition_schema = '2027'
        keep_while = 'true'";
    assert_eq!(
        policy_of_new_inbox(load_config("[[inbox]]\nahead = 9", &variables).unwrap()),
        policy_of_new_inbox(load_config(file, &[]).unwrap())
    );

    for (name, value, expected) in [
        ("INBOXD_AHEAD", "secret", "INBOXD_AHEAD: expected a number"),
        (
            "INBOXD_AHEAD",
            "0",
            "INBOXD_AHEAD: must be from 1 to 366 days",
        ),
        ("INBOXD_ON_EXPIRY", "secret", "expected `drop` or `keep`"),
    ] {
        let error = load_config("", &[(name, value)]).err().unwrap().to_string();
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{error}"
        );
    }
}

#[test]
fn a_schedule_has_five_or_six_fields_and_must_fire() {
    let schedule = |cron| load_config(&format!("schedule.cron = '{cron}'"), &[]);
    for accepted in ["*/10 * * * *", "30 */10 * * * *", "0 3 1 * *"] {
        schedule(accepted).unwrap();
    }
    for refused in ["0 0 31 2 *", "61 * * * *", "hourly"] {
        assert!(schedule(refused).is_err(), "{refused}");
    }
}

#[test]
fn a_schedule_restricts_at_most_one_day_field() {
    let parse = |cron: &str| Cron::try_from(cron.to_owned());
    for accepted in ["0 3 1,15 * *", "0 3 * * SUN", "0 3 ? * 0", "0 3 */2 * 1-5"] {
        parse(accepted).unwrap();
    }
    for refused in ["0 3 1,15 * 0", "0 0 3 1-7 * MON"] {
        assert!(parse(refused).unwrap_err().contains("restricts both"));
    }
}

#[test]
fn the_example_in_deploy_changes_nothing_and_shows_the_defaults() {
    let example = include_str!("../../../deploy/inboxd.toml");
    assert_eq!(
        policy_of_new_inbox(load_config(example, &[]).unwrap()),
        Policy::unknown()
    );
    let is_setting = |text: &&str| text.split(' ').nth(1) == Some("=");
    let lines = example
        .lines()
        .map(|line| line.strip_prefix("# ").filter(is_setting).unwrap_or(line));
    let config = load_config(&lines.collect::<Vec<_>>().join("\n"), &[]).unwrap();
    assert!(config.targets.len() == 1 && config.webhook.url.is_some());
    assert_eq!(policy_of_new_inbox(config), Policy::default());
}

#[test]
fn the_service_can_listen_on_localhost() {
    let http: super::tokens::Http = toml::from_str("listen = 'localhost:9000'").unwrap();
    assert_eq!(http.listen.to_string(), "127.0.0.1:9000");
}
