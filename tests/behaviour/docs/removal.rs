//! The recipe for removing an inbox, as `docs/operations.md` prints it.

use crate::support::{
    docs::scripts,
    scenario::{FIRST_DAY, Scenario, UUIDV7, attempt, insert},
    succeeded,
};

/// The recipe with other values for some of its variables, such as `prefix=other`.
fn recipe(assignments: &str) -> String {
    let recipe = &scripts("operations.md", "Removing an inbox")[0];
    let (before, after) = recipe.split_once("prefix=inbox\n").unwrap();
    format!("{before}prefix=inbox {assignments}\n{after}")
}

/// The names of the relations, functions and schemas that do not belong to PostgreSQL.
async fn objects(scenario: &Scenario) -> String {
    let query = "select string_agg(' ' || name, '' order by name) from (
            select relname::text, relnamespace from pg_class
            union all select proname, pronamespace from pg_proc
            union all select nspname, oid from pg_namespace
        ) as objects (name, schema)
        where schema::regnamespace::text !~ '^(pg_|information_schema)'";
    scenario.admin.value(query).await
}

/// Panics unless the recipe fails with this error, and changes nothing.
async fn assert_refused(scenario: &Scenario, assignments: &str, error: &str) {
    // The schema includes the comments that `unmanage` would remove.
    let before = scenario.app.schema(&[]).await;
    let output = scenario.shell(&recipe(assignments), &[]).await;
    let has_error = String::from_utf8_lossy(&output.stderr).contains(error);
    assert!(
        !output.status.success() && has_error,
        "{assignments}: {output:?}"
    );
    assert_eq!(scenario.app.schema(&[]).await, before, "{assignments}");
}

#[tokio::test]
async fn the_recipe_removes_all_objects_of_one_inbox_and_then_of_inboxd() {
    let scenario = Scenario::empty().await;
    let empty = objects(&scenario).await;
    let other = ["init", "--inbox=other", "--keep-while=false", "--ahead=1"];
    scenario.ok(&other).await;
    let insert_into_other = insert(1).replace("into inbox", "into other");
    assert_eq!(attempt(&scenario.app, &insert_into_other).await, Ok(1));

    let table = "create table inbox (message_id uuid primary key, topic text)";
    let table_with_row = format!("{table}; {}", insert(1));
    for (setup, command) in [
        ("", ["init", "--keep-while=topic = 'open'"]),
        ("", ["init", UUIDV7]),
        (&table_with_row, ["adopt", "--yes"]),
    ] {
        scenario.app.execute(setup).await;
        scenario
            .ok(&[command, ["--inbox=inbox", "--ahead=1"]].concat())
            .await;
        let register = "select inboxd.register_consumer('inbox', 'billing')";
        scenario.app.execute(register).await;
        scenario.live_days(2).await;

        succeeded(scenario.shell(&recipe(""), &[]).await);
        scenario.live_days(1).await;
        let left = objects(&scenario).await;
        assert!(!left.contains(" inbox_"), "{left}");
        assert!(!scenario.exists("inbox").await);
        assert_eq!(left.matches("keep_while_").count(), 1, "{left}");
        let consumers = "select count(*) from inboxd.consumers";
        assert_eq!(scenario.app.value::<i64>(consumers).await, 0);
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(attempt(&scenario.app, &insert_into_other).await, Ok(0));
    }

    let for_other = recipe("table=public.other prefix=other");
    succeeded(scenario.shell(&for_other, &[]).await);
    let mut spans = include_str!("../../../docs/operations.md").split('`');
    let remove_inboxd = spans.find(|span| span.starts_with("drop schema")).unwrap();
    scenario.app.execute(remove_inboxd).await;
    assert_eq!(objects(&scenario).await, empty);
}

#[tokio::test]
async fn a_wrong_name_a_hold_or_a_view_stops_the_recipe_before_any_change() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario
        .ok(&["init", "--inbox=inbox_2", "--ahead=1", UUIDV7])
        .await;
    for wrong in [
        "prefix=typo",
        "prefix=inbox_2",
        "schema=public",
        "table=public.typo",
        "table=public.inbox_2 prefix=inbox",
        "table=public.inbox_2 prefix=typo",
    ] {
        assert_refused(&scenario, wrong, "No inbox has").await;
    }

    scenario.app.execute("create view v as table inbox").await;
    assert_refused(&scenario, "", "view public.v depends").await;
    scenario.app.execute("drop view v").await;

    scenario.ok(&["hold", FIRST_DAY, "--inbox=inbox"]).await;
    assert_refused(&scenario, "", "has a retention hold").await;
}

#[tokio::test]
async fn the_recipe_removes_an_inbox_with_names_in_mixed_case() {
    let scenario = Scenario::empty().await;
    let (table, schema) = (r#"--inbox="InboxState""#, "--partition-schema=Days");
    scenario
        .ok(&["init", table, schema, "--keep-while=false"])
        .await;
    scenario.live_days(1).await;

    let recipe = recipe(r#"table='public."InboxState"' schema=Days prefix=InboxState"#);
    succeeded(scenario.shell(&recipe, &[]).await);
    let left = objects(&scenario).await;
    assert!(
        !left.contains("InboxState") && !left.contains("keep_while"),
        "{left}"
    );
}

#[tokio::test]
async fn the_recipe_removes_what_a_dropped_table_has_left() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox=other", UUIDV7]).await;
    scenario.app.execute("drop table inbox").await;
    assert_refused(&scenario, "prefix=typo", "No inbox has").await;
    assert_refused(&scenario, "prefix=other", "other objects depend").await;
    scenario.app.execute("create table inbox (id int)").await;
    assert_refused(&scenario, "", "No inbox has").await;
    scenario.app.execute("drop table inbox").await;

    succeeded(scenario.shell(&recipe(""), &[]).await);
    assert!(!objects(&scenario).await.contains(" inbox_"));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn if_the_final_drop_fails_the_recipe_prints_the_sql_that_finishes_it() {
    let scenario = Scenario::inbox_with(&["--keep-while=false"]).await;
    let add_view_after_trial = r#"inboxd() {
        command inboxd "$@"; psql -X "$DATABASE_URL" -c 'create view v as table inbox'
    }"#;
    let script = format!("{add_view_after_trial}\n{}", recipe(""));
    let output = scenario.shell(&script, &[]).await;
    assert!(!output.status.success());

    let errors = String::from_utf8(output.stderr).unwrap();
    let (_, sql) = errors.split_once("psql \"$DATABASE_URL\":").expect(&errors);
    scenario.app.execute("drop view v").await;
    scenario.app.psql(sql).await.unwrap();
    let left = objects(&scenario).await;
    assert!(
        !left.contains(" inbox_") && !left.contains("keep_while"),
        "{left}"
    );
}
