//! What follows when an inbox's table is dropped, by mistake or for good.

use crate::support::{
    scenario::{GUARDED, Scenario, UUIDV7, attempt, insert},
    succeeded,
};

#[tokio::test]
async fn the_remedy_for_a_dropped_table_states_its_former_policy_but_no_condition_or_name() {
    let scenario = Scenario::empty().await;
    let table = "create table jobs (id text primary key, done_at timestamptz)";
    scenario.app.execute(table).await;
    let adopt = "inboxd adopt --inbox jobs --yes --watch 0s --retention 90d --removal-delay 36h \
        --on-expiry keep --keep-while 'done_at is null' --partition-schema our_days";
    succeeded(scenario.shell(adopt, &[]).await);

    for change in ["drop table jobs", table] {
        scenario.app.execute(change).await;
        let status = scenario.inboxd(&["status"]).run().await.stdout;
        let values = "retention = 90d, removal_delay = 1d12h and on_expiry = keep. It also had a \
            keep_while condition";
        assert!(status.contains(values), "{status}");
        assert!(!status.contains("done_at") && !status.contains("our_days"));
    }

    // A table that was never an inbox has no former policy.
    let status = scenario
        .inboxd(&["status"])
        .config("[[inbox]]\ntable = 'typo'");
    let status = status.run().await.stdout;
    assert!(
        status.contains("typo: the table does not exist"),
        "{status}"
    );
    assert_eq!(status.matches("is recorded as").count(), 1);
}

/// The names of the relations, functions and schemas that do not belong to PostgreSQL.
const OBJECTS: &str = "select string_agg(name, ' ' order by name) from (
        select relname::text, relnamespace from pg_class
        union all select proname, pronamespace from pg_proc
        union all select nspname, oid from pg_namespace
    ) as objects (name, schema)
    where schema::regnamespace::text !~ '^(pg_|information_schema)'";

#[tokio::test]
async fn the_recipe_removes_all_objects_of_one_inbox_and_then_of_inboxd() {
    let (_, section) = include_str!("../../../docs/operations.md")
        .split_once("## Removing an inbox")
        .unwrap();
    let recipe = section.split("```sh\n").nth(1).unwrap();
    let (recipe, after_recipe) = recipe.split_once("```").unwrap();
    let mut spans = after_recipe.split('`').skip(1).step_by(2);
    let remove_inboxd = spans.find(|span| span.starts_with("drop schema")).unwrap();

    for flags in [
        [GUARDED, "--keep-while=topic = 'open'"],
        [UUIDV7, "--ahead=2"],
    ] {
        let scenario = Scenario::empty().await;
        let objects = async || scenario.admin.value::<String>(OBJECTS).await;
        let empty = objects().await;
        let other = ["init", "--inbox=other", "--keep-while=false"];
        scenario.ok(&other).await;
        scenario
            .ok(&[&["init", "--inbox=inbox"], &flags[..]].concat())
            .await;
        let insert_into_other = insert(1).replace("into inbox", "into other");
        assert_eq!(attempt(&scenario.app, &insert_into_other).await, Ok(1));
        assert_eq!(scenario.deliver(1).await, Ok(1));
        let register = "select inboxd.register_consumer('inbox', 'billing')";
        scenario.app.execute(register).await;
        scenario.live_days(2).await;

        // A failure leaves the inbox managed, so the recipe can be repeated.
        scenario.app.execute("create view v as table inbox").await;
        assert!(!scenario.shell(recipe, &[]).await.status.success());
        scenario.app.execute("drop view v").await;
        succeeded(scenario.shell(recipe, &[]).await);
        scenario.live_days(1).await;
        let left = objects().await;
        assert!(!left.contains(" inbox_"), "{left}");
        assert_eq!(left.matches("keep_while_").count(), 1, "{left}");
        let consumers = "select count(*) from inboxd.consumers";
        assert_eq!(scenario.app.value::<i64>(consumers).await, 0);
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(attempt(&scenario.app, &insert_into_other).await, Ok(0));

        let for_other = recipe.replace("public.inbox", "public.other");
        let for_other = for_other.replace("prefix=inbox", "prefix=other");
        succeeded(scenario.shell(&for_other, &[]).await);
        scenario.app.execute(remove_inboxd).await;
        assert_eq!(objects().await, empty);
    }
}
