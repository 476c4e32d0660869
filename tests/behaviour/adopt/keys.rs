//! Which key `inboxd adopt` chooses, and what becomes of the table's other unique keys.

mod further_keys;
mod serial_ids;

use super::*;

const EVENTS: &str = "create table inbox (id bigserial primary key, event_id text not null unique)";
const ADOPT: [&str; 3] = ["adopt", "--inbox=inbox", "--yes"];
const UNDO: [&str; 3] = ["adopt", "--inbox=inbox", "--undo"];

/// Stores 100 rows with the ids that the sequence will return next.
const IMPORT: &str = "insert into inbox (id, event_id) overriding system value
    select last_value + number, 'imported ' || last_value + number
    from inbox_id_seq, generate_series(1, 100) as number";

/// Delivers new events, and returns how many were stored.
async fn deliver_new(scenario: &Scenario, count: u32) -> u64 {
    let insert = format!(
        "insert into inbox (event_id) select gen_random_uuid() from generate_series(1, {count})
         on conflict do nothing"
    );
    attempt(&scenario.app, &insert).await.unwrap()
}

/// The table with one event, adopted two days ago, so that a new partition takes the rows.
async fn adopted(table: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.app.execute(table).await;
    deliver_new(&scenario, 1).await;
    scenario.ok(&[&ADOPT[..], &["--ahead=2"]].concat()).await;
    scenario.skip_days(2);
    scenario.run().await;
    scenario
}

/// Runs the first statement of a remedy that contains `word`.
async fn follow(scenario: &Scenario, text: &str, word: &str) {
    let statement = text.split('`').find(|part| part.contains(word));
    scenario.app.execute(statement.expect(text)).await;
}

#[tokio::test]
async fn the_key_is_chosen_only_if_no_other_could_be_meant() {
    let scenario = Scenario::empty().await;
    let serial = "id serial primary key";
    let identity = "id int generated always as identity unique";
    let uuid = "id uuid primary key default gen_random_uuid()";
    // The columns, and then the chosen key or the first one that is offered.
    for (columns, expected) in [
        ("event text unique".into(), Ok("event")),
        (format!("{serial}, event text not null unique"), Ok("event")),
        (format!("{identity}, event text primary key"), Ok("event")),
        (format!("{serial}, event text unique"), Err("event")),
        (format!("{uuid}, event text not null unique"), Err("event")),
        (format!("{uuid}, reference text unique"), Err("id")),
        (format!("{uuid}, number serial unique"), Ok("id")),
        (format!("{serial}, number serial unique"), Err("id")),
    ] {
        let table = format!("drop table if exists inbox; create table inbox ({columns})");
        scenario.app.execute(&table).await;
        let dry_run = scenario.inboxd(&["adopt", "--inbox=inbox", "--dry-run", "--json"]);
        let plan = dry_run.run().await.json();

        let offer = plan["findings"][0]["remedy"].as_str().unwrap_or_default();
        let first_offered = offer.split('`').nth(1).unwrap_or_default();
        let repeated = "inboxd adopt --inbox=inbox --dry-run --json --key ";
        let answer = match plan["key"][0].as_str() {
            Some(key) => Ok(key),
            None => Err(first_offered.trim_start_matches(repeated)),
        };
        assert_eq!(answer, expected, "{columns}: {plan}");
        assert_eq!(plan["answer"] == "ready", expected.is_ok(), "{plan}");
    }
}

#[tokio::test]
async fn a_key_that_can_be_null_gets_a_warning_or_is_refused_if_its_nulls_were_equal() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (account int, event_id text not null,
        constraint ordinary unique (account, event_id))";
    scenario.app.execute(table).await;
    let dry_run = ["adopt", "--inbox=inbox", "--dry-run"];
    let warning = "the message key (account, event_id) can be null";
    assert!(scenario.ok(&dry_run).await.stdout.contains(warning));
    if scenario.admin.lacks("nulls not distinct", 15).await {
        return;
    }

    // An ordinary key beside the other one does not help.
    let adopt = ["adopt", "--inbox=inbox", "--yes"];
    for change in [
        "add unique nulls not distinct (account, event_id)",
        "drop constraint ordinary",
    ] {
        let migration = format!("alter table inbox {change}");
        scenario.app.execute(&migration).await;
        let refused = scenario.inboxd(&adopt).run().await;
        refused.fails(1, "Make account `not null`");
    }
    let advice = "alter table inbox alter account set not null";
    scenario.app.execute(advice).await;
    assert!(!scenario.ok(&adopt).await.stdout.contains(warning));
    let deliver = "insert into inbox values (0, 'a') on conflict do nothing";
    for rows in [1, 0] {
        assert_eq!(attempt(&scenario.app, deliver).await, Ok(rows));
    }
}

/// Such a key is hashed by its sort key, and a filter would keep the hashes of the old ICU version.
#[tokio::test]
async fn a_key_that_ignores_case_is_refused_because_an_icu_upgrade_would_hide_its_duplicates() {
    let scenario = Scenario::empty().await;
    let icu = "select exists (select from pg_collation where collname = 'und-x-icu')";
    let has_icu: bool = scenario.admin.value(icu).await;
    if !has_icu && scenario.admin.lacks("ICU from conda-forge", 17).await {
        return;
    }
    let table = "create collation any_case
            (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        create table inbox (event text collate any_case primary key);
        insert into inbox values ('a')";
    scenario.app.execute(table).await;
    let adopt = scenario.inboxd(&["adopt", "--inbox=inbox", "--yes"]);
    let adoption = adopt.run().await;

    // In an inbox, the filter would now cover the stored row.
    scenario.skip_days(2);
    scenario.inboxd(&["run"]).run().await;
    // This gives the collation other sort keys, as a new version of ICU can.
    let upgrade = "create collation upgraded
            (provider = icu, locale = 'und-u-ks-level1', deterministic = false);
        with old as (delete from pg_collation where collname = 'any_case' returning oid)
        update pg_collation set oid = (table old) where collname = 'upgraded'";
    scenario.admin.execute(upgrade).await;

    let duplicate = "insert into inbox values ('A') on conflict do nothing";
    assert_eq!(attempt(&scenario.app, duplicate).await, Ok(0));
    adoption.fails(1, "cannot hash");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_printed_command_adopts_a_table_with_a_generated_uuid_beside_its_key() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id uuid primary key default gen_random_uuid(),
        message_id uuid not null unique, topic text)";
    scenario.app.execute(table).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));

    let adopt = [
        "adopt",
        "--inbox=inbox",
        "--retention=9d",
        "--keep-while",
        "topic = 'a'",
    ];
    let stopped = scenario.inboxd(&adopt).run().await;
    stopped.fails(1, "more than one unique key");
    paste(&scenario, &stopped.stderr, "--key message_id").await;

    let policy = scenario.ok(&["policy"]).await.stdout;
    assert!(policy.contains("9 days") && policy.contains("topic = 'a'"));
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_wider_unique_index_is_a_warning_that_says_how_to_change_the_key() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id int primary key, topic text, unique (topic, id))";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    let harmless = "alter table inbox add consumer text not null;
        create unique index narrow on inbox (id, inbox_day) include (consumer)";
    scenario.app.execute(harmless).await;
    assert_eq!(scenario.problems().await, [""; 0]);

    for (name, column) in [("wide", "consumer"), ("folded", "lower(consumer)")] {
        let migration = format!("create unique index {name} on inbox ({column}, id, inbox_day)");
        scenario.app.execute(&migration).await;
        let status = scenario.inboxd(&["status", "--json"]).run().await.json();
        let problem = &status["problems"][0];
        assert_eq!(problem["severity"], "warning", "{status}");
        paste(&scenario, problem["remedy"].as_str().unwrap(), "--index").await;
        scenario.run().await;
        assert_eq!(scenario.problems().await, [""; 0]);
    }

    let adopt = ["adopt", "--inbox=inbox", "--yes", "--key=consumer,id"];
    let refused = scenario.inboxd(&adopt).run().await;
    scenario
        .app
        .execute("drop index narrow, wide, folded")
        .await;
    paste(&scenario, &refused.stderr, "--undo").await;
    let migration = "alter table inbox drop topic, drop constraint inbox_pkey,
        add primary key (consumer, id)";
    scenario.app.execute(migration).await;
    scenario.ok(&adopt).await;
    let both = "insert into inbox values (1, 'mail'), (1, 'billing') on conflict do nothing";
    assert_eq!(attempt(&scenario.app, both).await, Ok(2));
}
