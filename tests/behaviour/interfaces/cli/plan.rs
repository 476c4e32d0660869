//! `inboxd plan`, and the dry run of `init`.

mod schedule;

use super::*;

#[tokio::test]
async fn a_connection_string_with_keywords_is_refused_with_the_remedy() {
    let database = inbox().await;
    let plan = inboxd(&database, &["plan"]).env("DATABASE_URL", "host=db user=app");
    plan.run().await.fails(1, "the value must be a URL");
}

#[tokio::test]
async fn plan_shows_the_days_to_come() {
    let database = inbox().await;
    let steps = run(&database, &["plan", "--days", "30", "--json"])
        .await
        .success()
        .json();
    let count = |action| {
        steps
            .as_array()
            .unwrap()
            .iter()
            .filter(|step| step["action"] == action)
            .count()
    };
    assert_eq!(count("create"), 30);
    // The first partition expires after 1 + 7 days, and is removed a day later.
    assert_eq!((count("detach"), count("drop")), (22, 22));

    // The text has the routine of the first night, and then a heading and a line for each removal.
    let text = run(&database, &["plan", "--days", "30"])
        .await
        .success()
        .stdout;
    let count = |start| text.matches(start).count();
    assert_eq!(count("  create inboxd_partitions.inbox_"), 1, "{text}");
    assert_eq!(count("  drop "), 22, "{text}");
    assert!(text.lines().count() < 2 * 22 + 10, "{text}");
    assert!(text.contains("only the removals are listed"), "{text}");
}

#[tokio::test]
async fn the_sql_of_a_dry_run_makes_an_empty_inbox() {
    let scenario = Scenario::empty().await;
    let before = scenario.admin.schema(&[]).await;
    let sql = scenario.ok(&["init", "--dry-run"]).await.stdout;
    assert_eq!(scenario.admin.schema(&[]).await, before);
    scenario.admin.psql(&sql).await.unwrap();
    scenario.run().await;
    assert_eq!(
        scenario
            .app
            .value::<i64>("select count(*) from inbox")
            .await,
        0
    );
    assert_eq!(scenario.deliver(1).await, Ok(1));
}

#[tokio::test]
async fn a_preview_lists_the_removals_that_its_change_makes_due() {
    let scenario = Scenario::inbox_with(&["--partition-by=message_id", "--retention=9d"]).await;
    for (flags, expected) in [
        (&[][..], 0),
        (&["--retention=3d"], 6),
        (&["--retention=3d", "--removal-delay=50h"], 7),
        (&["--retention=3d", "--days=0"], 0),
        (&["--retention=10d"], 0),
    ] {
        let text = scenario.ok(&[&["plan"], flags].concat()).await.stdout;
        assert_eq!(
            text.matches("  drop ").count(),
            expected,
            "{flags:?}: {text}"
        );
    }
}

#[tokio::test]
async fn plan_checks_the_configuration() {
    let database = inbox().await;
    let plan = || inboxd(&database, &["plan"]);
    let misspelt = plan().config("[[inbox]]\ntable = 'ordrs'").run().await;
    misspelt.fails(1, "`inboxd init --inbox public.ordrs`");

    for (variable, value, warning) in [
        ("INBOXD_ADMIN_TOKEN", "short", "at least 16 characters"),
        ("INBOXD_HTTP__LISTEN", "192.0.2.1:8087", "http.listen"),
        ("INBOXD_KEEP_WHILE", "nonsense((", "neither checked"),
        ("INBOXD_CONSUMER_ROLES", "absent", "cannot be stored"),
    ] {
        let output = plan().env(variable, value).run().await.success();
        assert!(output.stderr.contains(warning), "{output:?}");
    }
    assert_eq!(plan().run().await.success().stderr, "");
}
