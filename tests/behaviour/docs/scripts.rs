//! The scripts in the docs that change or drop a table work, and harm no other database or table.

use crate::support::{
    docs::scripts,
    scenario::{Scenario, UUIDV7, attempt, commit, insert},
    succeeded,
};

const CONCURRENT_INDEX: &str = "Building an index concurrently";

#[tokio::test]
async fn with_an_empty_url_a_script_calls_no_program_even_if_it_is_pasted() {
    let scenario = Scenario::empty().await;
    let spies = r#"for program in inboxd psql pg_dump; do
        eval "$program() { echo $program >>calls; echo t; }"; export -f $program
    done"#;
    // An interactive shell continues after an error, and must not be closed by one.
    let save_and_paste = format!(
        r#"{spies}; : >calls
        if bash -c "$SCRIPT"; then echo succeeded; fi
        HISTFILE= setsid --wait bash --norc -i <<<"$SCRIPT echo still open"
        cat calls"#
    );

    let (switch, cleanup) = (
        "If a publication is for all tables",
        "Deleting expired rows on the subscriber",
    );
    for (page, heading, block, empty) in [
        ("consumers.md", "Text ids", 0, "DATABASE_URL"),
        ("differences.md", CONCURRENT_INDEX, 0, "DATABASE_URL"),
        ("archiving.md", "Keeping expired days", 1, "DATABASE_URL"),
        ("removing.md", "Removing an inbox", 0, "DATABASE_URL"),
        ("removing.md", "Uninstalling inboxd", 0, "DATABASE_URL"),
        ("replication.md", cleanup, 0, "SUBSCRIBER"),
        ("replication.md", switch, 0, "DATABASE_URL"),
        ("replication.md", switch, 0, "PUBLISHER"),
        ("replication.md", switch, 0, "SUBSCRIBER"),
        (
            "scaling.md",
            "Changing the number of shards",
            0,
            "DATABASE_URL",
        ),
        ("uuidv7.md", "Processing an old backlog", 0, "DATABASE_URL"),
        ("uuidv7.md", "Processing an old backlog", 1, "DATABASE_URL"),
        ("uuidv7.md", "The way back", 0, "DATABASE_URL"),
        ("uuidv7.md", "The way back", 1, "DATABASE_URL"),
    ] {
        let script = &scripts(page, heading)[block];
        let variables = [
            ("SCRIPT", script.as_str()),
            ("PUBLISHER", "set"),
            ("SUBSCRIBER", "set"),
            (empty, ""),
        ];
        let output = scenario.shell(&save_and_paste, &variables).await;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains(&format!(": {empty}: ")), "{errors}");
        assert_eq!(succeeded(output), "still open\n", "{script}");
    }
}

/// Adds a foreign key from the inbox to the new table `orders`.
const FOREIGN_KEY: &str = "create table orders (id int primary key);
    alter table inbox add order_id int references orders";

/// Runs a script while a transaction uses `orders`. A script that waited for its lock would block
/// all other users of that table.
async fn assert_gives_up(scenario: &Scenario, statement: &str, script: &str) {
    let transaction = scenario.open_transaction(statement).await;
    let output = scenario.shell(script, &[]).await;
    let has_timed_out = String::from_utf8_lossy(&output.stderr).contains("lock timeout");
    assert!(!output.status.success() && has_timed_out, "{output:?}");
    commit(transaction).await;
}

#[tokio::test]
async fn the_removal_of_an_inbox_gives_up_on_a_busy_referenced_table_and_works_later() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute(FOREIGN_KEY).await;

    let recipe = &scripts("removing.md", "Removing an inbox")[0];
    assert_gives_up(&scenario, "table orders", recipe).await;
    let last_two_commands = &recipe[recipe.find("psql").unwrap()..recipe.rfind(')').unwrap()];
    succeeded(scenario.shell(last_two_commands, &[]).await);
    assert!(!scenario.exists("inboxd_partitions.inbox_latest").await);
}

#[tokio::test]
async fn archiving_gives_up_on_a_busy_referenced_table_and_leaves_a_complete_dump() {
    let flags = ["--retention=1d", "--removal-delay=0s", "--on-expiry=keep"];
    let scenario = Scenario::inbox_with(&flags).await;
    scenario.app.execute(FOREIGN_KEY).await;
    scenario.live_days(3).await;

    let archive = &scripts("archiving.md", "Keeping expired days")[1];
    assert_gives_up(&scenario, "table orders", archive).await;
    let drop_by_hand = r#"pg_restore --file /dev/null *.dump
        psql -X "$DATABASE_URL" -c "drop table $(basename *.dump .dump)""#;
    succeeded(scenario.shell(drop_by_hand, &[]).await);
    succeeded(scenario.shell(archive, &[]).await);
}

#[tokio::test]
async fn the_scripts_for_uuidv7_give_up_on_a_busy_referenced_table_and_work_later() {
    let scenario = Scenario::inbox_with(&[UUIDV7]).await;
    scenario.app.execute(FOREIGN_KEY).await;

    let backlog = scripts("uuidv7.md", "Processing an old backlog");
    assert_gives_up(&scenario, "delete from orders", &backlog[0]).await;
    for script in &backlog {
        succeeded(scenario.shell(script, &[]).await);
    }

    let way_back = scripts("uuidv7.md", "The way back");
    succeeded(scenario.shell(&way_back[0], &[]).await);
    assert_gives_up(&scenario, "table orders", &way_back[1]).await;
    succeeded(scenario.shell(&way_back[1], &[]).await);
    assert!(scenario.app.is_inbox_ordinary().await);
}

#[tokio::test]
async fn two_commands_create_an_inbox_that_deduplicates_text_ids() {
    let scenario = Scenario::empty().await;
    let commands = &scripts("consumers.md", "Text ids")[0];
    succeeded(scenario.shell(commands, &[]).await);

    let insert = "insert into inbox (message_id, topic) values ('order-123', 'orders')
        on conflict do nothing";
    assert_eq!(attempt(&scenario.app, insert).await, Ok(1));
    scenario.live_days(2).await;
    assert_eq!(attempt(&scenario.app, insert).await, Ok(0));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn an_index_is_built_while_inserts_continue_and_later_partitions_inherit_it() {
    let scenario = Scenario::second_day().await;
    let script = &scripts("differences.md", CONCURRENT_INDEX)[0];

    // The build of today's index waits for this transaction. An ordinary build would make the
    // next insert wait too.
    let consumer = scenario.open_transaction(&insert(8)).await;
    let (output, ()) = tokio::join!(scenario.shell(script, &[]), async {
        let is_waiting = "select exists (select from pg_stat_activity
            where query ^@ 'create index concurrently' and wait_event_type = 'Lock')";
        scenario.app.wait_for(is_waiting).await;
        assert_eq!(scenario.deliver(9).await, Ok(1));
        commit(consumer).await;
    });
    succeeded(output);

    scenario.live_days(1).await;
    let has_one_index_each = "select bool_and(1 = (
            select count(*) from pg_index
            where indrelid = relid and indisvalid and pg_get_indexdef(indexrelid) ~ '[(]topic[)]'
        )) from pg_partition_tree('inbox')";
    assert!(scenario.app.value::<bool>(has_one_index_each).await);
    assert_eq!(scenario.problems().await, [""; 0]);
}
