//! `inboxd adopt --undo` makes an ordinary table of an inbox, at any time.

use super::*;
use crate::support::{eventually, scenario::commit};

/// The parts of a table that an inbox does not have, and that expire with the adopted table.
const RARE_PARTS: &str = r#"
    alter table inbox add constraint "Own key" primary key (id) with (fillfactor = 70),
        drop constraint inbox_id_key, alter topic set statistics 500,
        alter topic set (n_distinct = 3), alter done_at set default null,
        set (vacuum_truncate = true, fillfactor = 80);
    create unique index wider on inbox (topic, message_id) include (number) where number > 0;
    alter table inbox cluster on inbox_message_id_key, replica identity using index "Own key";
    create statistics together on topic, number from inbox; revoke truncate on inbox from app;
    comment on index pending is 'a'; comment on constraint "Own key" on inbox is 'b';
    comment on policy known on inbox is 'c'; comment on sequence inbox_id_seq is 'd';
    comment on constraint inbox_topic_check on inbox is 'e'"#;

const SHORT_LIFE: [&str; 6] = [
    "adopt",
    "--inbox=inbox",
    "--yes",
    "--key=message_id",
    "--retention=2d",
    "--removal-delay=0s",
];
pub(super) const UNDO: [&str; 3] = ["adopt", "--inbox=inbox", "--undo"];
const UNFINISHED: &str = "inbox: the conversion back to an ordinary table is not complete";

async fn definition(scenario: &Scenario) -> String {
    scenario.admin.schema(&["--schema=public"]).await
}

/// Lives through days. On each, a new message arrives and message 1 arrives again.
async fn live(scenario: &Scenario, messages: std::ops::Range<u32>) {
    for number in messages {
        scenario.live_days(1).await;
        assert_eq!(
            (scenario.deliver(1).await, scenario.deliver(number).await),
            (Ok(0), Ok(1))
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_table_comes_back_as_it_was_on_any_day_and_can_be_adopted_again() {
    let scenario = rich_table().await;
    scenario.admin.execute("drop publication everything").await;
    scenario.app.execute(RARE_PARTS).await;
    let before = definition(&scenario).await;
    // The adopted table is open, closed, and gone.
    for (messages, is_adopted_left) in [(2..3, true), (3..6, true), (6..11, false)] {
        scenario
            .ok(&[&SHORT_LIFE[..], &["--keep-while=topic is null"]].concat())
            .await;
        live(&scenario, messages).await;
        assert_eq!(scenario.exists("inbox_adopted").await, is_adopted_left);
        let rows =
            "select string_agg(row(id, number, message_id)::text, ' ' order by id) from inbox";
        let stored: String = scenario.app.value(rows).await;
        let log = scenario.ok(&UNDO).await.stderr;
        assert!(!log.contains("WARN"), "{log}");
        assert_eq!(definition(&scenario).await, before);
        assert_eq!(scenario.app.value::<String>(rows).await, stored);
        let left = scenario.admin.schema(&["--schema=inboxd_partitions"]).await;
        assert_eq!(left.matches("CREATE").count(), 1, "{left}");
    }
    assert!(
        scenario
            .ok(&UNDO)
            .await
            .stdout
            .contains("no adoption to undo")
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn migrations_since_the_adoption_stay() {
    let migration = "alter table inbox add region text default 'eu' check (region <> '');
        alter table inbox rename id to position; alter table inbox drop number;
        create index by_region on inbox (region); comment on column inbox.region is 'new';
        alter table inbox alter topic set default 'test', alter topic set statistics 7;
        create statistics pair on topic, region from inbox;
        comment on policy known on inbox is 'f'";
    let ordinary = rich_table().await;
    ordinary.app.execute(migration).await;
    let scenario = rich_table().await;
    scenario.admin.execute("drop publication everything").await;
    scenario.ok(&SHORT_LIFE).await;
    live(&scenario, 2..7).await;
    scenario.app.execute(migration).await;
    scenario.ok(&UNDO).await;
    assert_eq!(definition(&scenario).await, definition(&ordinary).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_unique_key_that_a_migration_has_removed_does_not_come_back() {
    let scenario = table_with_a_message().await;
    scenario
        .app
        .execute("alter table inbox add number int unique")
        .await;
    scenario
        .ok(&[&SHORT_LIFE[..], &["--accept-differences"]].concat())
        .await;
    let migration = "alter table inbox drop number; alter table inbox add number int default 0";
    scenario.app.execute(migration).await;
    live(&scenario, 2..7).await;
    scenario.ok(&UNDO).await;
    assert_eq!(
        (scenario.deliver(6).await, scenario.deliver(7).await),
        (Ok(0), Ok(1))
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn large_rows_move_in_small_transactions() {
    let scenario = table_with_a_message().await;
    scenario
        .app
        .execute("alter table inbox alter topic set storage external")
        .await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(2).await;
    let fill = "insert into inbox select gen_random_uuid(), repeat('x', (n / 1001) * 300000)
        from generate_series(1, 1020) as n";
    scenario.app.execute(fill).await;
    scenario.ok(&UNDO).await;
    let largest = "select max(count) from (select count(*) from inbox
        where pg_column_size(topic) > 1000 group by xmin::text) as transactions";
    assert!(scenario.app.value::<i64>(largest).await <= 2);
}

#[tokio::test]
async fn the_table_of_init_becomes_one_with_a_primary_key() {
    let scenario = Scenario::inbox().await;
    live(&scenario, 2..4).await;
    scenario.ok(&UNDO).await;
    let targeted = insert(2).replace("conflict", "conflict on constraint inbox_pkey");
    assert_eq!(attempt(&scenario.app, &targeted).await, Ok(0));
    let table = definition(&scenario).await;
    assert!(
        table.contains("DEFAULT now()")
            && !table.contains("inbox_day")
            && !table.contains("vacuum")
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_undo_is_refused_with_the_remedy_before_it_changes_anything() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text, number int unique);
        create function nothing() returns trigger language plpgsql as 'begin return null; end'";
    scenario
        .app
        .execute(&format!("{table}; {}", insert(1)))
        .await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--key=message_id",
            "--accept-differences",
        ])
        .await;
    live(&scenario, 2..5).await;
    let clash = format!(
        "(7) in the message ({}) of 2027-03-02",
        crate::support::scenario::message_id(2)
    );
    for (cause, reason, cure) in [
        (
            "create function newest() returns inbox language sql as 'table inbox limit 1'",
            "function public.newest() depends on the inbox",
            "drop function newest",
        ),
        (
            "create view recent as table inbox",
            "view public.recent",
            "drop view recent",
        ),
        (
            "create view one_day as select topic from inbox_2027_03_03",
            "view public.one_day depends on the partition",
            "drop view one_day",
        ),
        (
            "create table backlog partition of inbox default",
            "a default partition",
            "drop table backlog",
        ),
        (
            "create trigger skip before insert on inbox for each row execute function nothing()",
            "trigger can discard or change messages",
            "drop trigger skip on inbox",
        ),
        (
            "revoke create on schema inboxd_partitions from app",
            "grant create on schema",
            "grant create on schema inboxd_partitions to app",
        ),
        (
            "create trigger mail after insert on inbox for each row execute function nothing()",
            "trigger mail would fire for each moved row",
            "drop trigger mail on inbox",
        ),
        (
            "comment on table inbox_2027_03_03 is 'Legal hold'",
            "a run can remove the partition once it has expired. If that is acceptable, give it \
             that comment. Otherwise, if you accept that its messages can be processed twice, \
             detach it",
            "comment on table inbox_2027_03_03 is 'Managed by inboxd'",
        ),
        (
            "create publication feed for table inbox with (publish_via_partition_root)",
            "--accept-moves",
            "drop publication feed",
        ),
        (
            "update inbox set number = 7 where message_id::text ~ '[23]$'",
            &clash,
            "update inbox set number = null",
        ),
    ] {
        scenario.app.execute(cause).await;
        let before = scenario.admin.schema(&[]).await;
        let output = scenario.inboxd(&UNDO).run().await;
        output.fails(1, reason);
        assert!(!output.stderr.contains("CASCADE"), "{output:?}");
        assert_eq!(scenario.admin.schema(&[]).await, before, "{cause}");
        scenario.app.execute(cure).await;
    }
    scenario.ok(&["hold", "2027-03-03"]).await;
    let refused = scenario.inboxd(&UNDO).run().await;
    refused.fails(1, "has a retention hold");
    scenario.ok(&["release", "2027-03-03"]).await;
    scenario.ok(&["pause", "--for=1h"]).await;
    let remedy = "`inboxd resume` once the reason for the pause has ended";
    scenario.inboxd(&UNDO).run().await.fails(1, remedy);
    scenario.ok(&["resume"]).await;
    let costs = scenario
        .ok(&["adopt", "--inbox=inbox", "--undo", "--dry-run"])
        .await
        .stdout;
    assert!(
        ["3 rows must be moved", "disk space", "40001"]
            .iter()
            .all(|part| costs.contains(part)),
        "{costs}"
    );

    let by_id = Scenario::inbox_with(&["--partition-by=message_id"]).await;
    by_id.inboxd(&UNDO).run().await.fails(1, "UUIDv7");
}

/// Leaves an undo unfinished. A trigger of the test makes its first move fail.
pub(crate) async fn interrupt_undo(scenario: &Scenario) {
    let fail = "create function fail() returns trigger language plpgsql
            as 'begin raise data_corrupted; end';
        create trigger fail after insert on inbox for each row execute function fail()";
    scenario.app.execute(fail).await;
    let undo = scenario.inboxd(&["adopt", "--inbox=inbox", "--undo", "--accept-moves"]);
    undo.run().await.fails(1, "--undo --cancel");
    scenario.app.execute("drop function fail cascade").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unfinished_undo_is_a_warning_survives_midnight_and_can_be_cancelled() {
    for (days, days_to_wait) in [(3, 3), (5, 3), (5, 0)] {
        let scenario = table_with_a_message().await;
        let before = definition(&scenario).await;
        scenario.ok(&SHORT_LIFE).await;
        live(&scenario, 2..2 + days).await;
        interrupt_undo(&scenario).await;
        live(&scenario, 10..10 + days_to_wait).await;
        scenario.run().await;
        assert_eq!(scenario.problems().await, [UNFINISHED]);
        assert_eq!(
            scenario.deliver(1 + days).await,
            Ok(0),
            "nothing expires meanwhile"
        );

        scenario
            .ok(&["adopt", "--inbox=inbox", "--undo", "--cancel"])
            .await;
        assert_eq!(scenario.problems().await, [""; 0]);
        if days_to_wait > 0 {
            live(&scenario, 20..21).await;
            assert_eq!(
                scenario.deliver(12).await,
                Ok(0),
                "the retention counts from the cancel"
            );
            live(&scenario, 21..25).await;
            assert_eq!(scenario.deliver(10).await, Ok(1), "days expire again");
        }
        scenario.ok(&UNDO).await;
        assert_eq!(definition(&scenario).await, before);
    }
}

/// An inbox with a row in each of two partitions. Its next run would remove the first partition.
async fn inbox_with_an_expired_row() -> Scenario {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.skip_days(2);
    scenario
}

const KEEP_30_DAYS: &str = "[[inbox]]\nretention = '30d'";

#[tokio::test]
#[ignore = "slow"]
async fn the_repair_before_an_undo_removes_nothing_that_the_configuration_keeps() {
    let scenario = inbox_with_an_expired_row().await;
    let disable = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(disable).await;
    let undo = scenario.inboxd(&UNDO).config(KEEP_30_DAYS);
    undo.run().await.success();
    let rows: i64 = scenario.app.value("select count(*) from inbox").await;
    assert_eq!(rows, 2);
}

#[tokio::test]
#[ignore = "slow"]
async fn cancelling_an_undo_removes_nothing_that_the_configuration_keeps_and_stores_no_setting() {
    let scenario = inbox_with_an_expired_row().await;
    // The undo then moves the first partition's row, and fails.
    let more_rows = "insert into inbox (message_id, topic)
        select gen_random_uuid(), 'test' from generate_series(1, 1000)";
    scenario.app.execute(more_rows).await;
    interrupt_undo(&scenario).await;

    let cancel = scenario.inboxd(&["adopt", "--inbox=inbox", "--undo", "--cancel"]);
    cancel.config(KEEP_30_DAYS).run().await.success();
    assert_eq!(scenario.deliver(1).await, Ok(0));
    let policies = scenario.ok(&["policy", "--json"]).await.json();
    assert_eq!(policies[0]["retention"], "1day");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_row_that_a_worker_has_locked_moves_after_its_commit_and_keeps_the_update() {
    let scenario = Scenario::second_day().await;
    interrupt_undo(&scenario).await;
    let worker = scenario
        .open_transaction("update inbox set topic = 'done'")
        .await;
    let mut program = scenario.inboxd(&UNDO).start();
    eventually("a move", async || {
        program.log().contains("move the rows").then_some(())
    })
    .await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    let cancel = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--undo", "--cancel"])
        .run()
        .await;
    cancel.fails(1, "Stop that command first");
    let waiting = "select count(*) from pg_locks where not granted";
    assert_eq!(scenario.admin.value::<i64>(waiting).await, 0);
    commit(worker).await;
    assert!(program.ended().await.success(), "{}", program.log());
    assert_eq!(
        scenario
            .app
            .value::<String>("select min(topic) from inbox")
            .await,
        "done"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_publication_follows_the_table_in_both_directions() {
    let scenario = table_with_a_message().await;
    let selection = if scenario.admin.lacks("a publication's row filter", 15).await {
        ""
    } else {
        "(message_id, topic) where (topic <> '')"
    };
    let publish = format!(
        "create publication feed for table inbox {selection}
         with (publish = 'insert', publish_via_partition_root)"
    );
    scenario.admin.execute(&publish).await;
    let before = scenario.admin.schema(&["-N", "inboxd*"]).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes", "--subscribers-ready"];
    scenario
        .inboxd(&adopt)
        .run()
        .await
        .fails(1, r#"alter publication "feed" owner to "app""#);

    let as_superuser =
        async |arguments: &[&str]| scenario.inboxd_as("postgres", arguments).run().await;
    let published = "select string_agg(entry::text, ',') from pg_publication_tables as entry";
    let expected: String = scenario.app.value(published).await;
    as_superuser(&adopt).await.success();
    assert_eq!(scenario.app.value::<String>(published).await, expected);
    live(&scenario, 2..5).await;
    as_superuser(&["adopt", "--inbox=inbox", "--undo", "--accept-moves"])
        .await
        .success();
    assert_eq!(scenario.admin.schema(&["-N", "inboxd*"]).await, before);
}

#[tokio::test]
async fn a_table_that_a_publication_excludes_is_refused_in_both_directions() {
    let scenario = table_with_a_message().await;
    if scenario.admin.lacks("a publication's exception", 19).await {
        return;
    }
    let exclude = "create publication feed for all tables except (table inbox)";
    for command in [
        &["adopt", "--inbox=inbox"][..],
        &["adopt", "--inbox=inbox", "--undo"],
    ] {
        scenario.admin.execute(exclude).await;
        let before = scenario.admin.schema(&[]).await;
        for flag in ["--dry-run", "--yes"] {
            let arguments = [command, &[flag]].concat();
            let refusal = scenario.inboxd(&arguments).run().await;
            assert_eq!(refusal.code, Some(1), "{refusal:?}");
            let text = refusal.stdout + &refusal.stderr;
            assert!(text.contains("feed is for all tables except"), "{text}");
        }
        assert_eq!(scenario.admin.schema(&[]).await, before);

        scenario.admin.execute("drop publication feed").await;
        scenario.ok(&[command, &["--yes"]].concat()).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_undo_does_not_read_the_old_rows_while_no_other_partition_has_any() {
    let scenario = table_with_a_message().await;
    let rows_read = async |table: &str| -> i64 {
        scenario.admin.wait_for_statistics_of_inboxd().await;
        let query = format!("select pg_stat_get_tuples_returned('{table}'::regclass)");
        scenario.admin.value(&query).await
    };
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    let before = rows_read("inbox_adopted").await;
    scenario.ok(&UNDO).await;
    assert_eq!(rows_read("inbox").await, before);
}
