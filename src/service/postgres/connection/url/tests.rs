//! Tests that URLs are parsed as psql parses them, and that no error shows a password.

use proptest::prelude::*;

use super::*;

fn parse(text: &str) -> Result<ConnectionString, String> {
    ConnectionString::parse(text, |name| (name == "PGPORT").then(|| "7".into()))
}

#[test]
fn hosts_and_database_are_read_as_libpq_reads_them() {
    for (text, expected) in [
        (
            "postgres://a:b?c@h/db?application_name=a@b&ssl=true",
            "db at h:7",
        ),
        ("postgres://a@h/db", "db at h:7"),
        (
            "postgresql://h1:1,h2,[::1]:3/db",
            "db at h1:1, h2:5432, ::1:3",
        ),
        ("postgres://a@/db?host=/run/pg", "db at /run/pg:7"),
        ("postgres://a@[fe80::1%25eth0]/db", "db at fe80::1%eth0:7"),
        ("postgres://a@/db?host=::1", "db at ::1:7"),
        (
            "postgres://a@/db?host=/sql/p:eu:b%40c",
            "db at /sql/p:eu:b@c:7",
        ),
        ("postgres://a%40b:c%40d@h/e%40f", "e@f at h:7"),
        ("postgres://a@%2Frun:1", "a at /run:1"),
        (
            "postgres://h:1/db?host=a,b&port=2&dbname=c+d",
            "c+d at a:2, b:2",
        ),
    ] {
        assert_eq!(
            parse(text).unwrap().to_string(),
            format!("database {expected}"),
            "{text}"
        );
    }
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    for parameter in [
        "sslpassword=x",
        "service=x",
        "schema=public",
        "channel_binding=require",
        "target_session_attrs=standby",
        "sslmode=on",
        "sslrootcert=system&sslmode=require",
        "port=x",
    ] {
        let error = parse(&format!("postgres://a:b@h/db?{parameter}")).unwrap_err();
        assert!(
            error.contains(parameter.split('=').next().unwrap()),
            "{parameter}: {error}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    #[test]
    fn no_part_of_a_password_is_shown_however_it_is_written(
        password in "(4711|secret|[/@?&=:,#% '\\\\\\[é]){1,6}",
        form in prop::sample::select(vec![
            "postgres://app:{}@host/db",
            "postgres://app:{}@host:1/db?sslmode=disable",
            "postgres://app:{}%40host:5432/db",
            "postgres://app%3A{}%40host/db",
            "postgres://app%3a{}@host/db",
            "postgres://app@host/db?password={}",
            "postgres://app@host/db?sslpassword={}",
            "postgres://app@host/db&password={}",
            "postgres:/app:{}@host/db?sslmode=disable",
            "host=db password={} user=app",
            "host=db;password={}",
        ]),
    ) {
        let shown = format!("{:?}", parse(&form.replace("{}", &password)));
        prop_assert!(!shown.contains("4711") && !shown.contains("secret"), "{shown}");
    }
}
