//! An undo gives back the table that is expected, or it names the difference and leaves an inbox.

use super::*;
use crate::support::{
    Output, Server, eventually,
    scenario::{attempt_on, commit},
};

const ADOPT: [&str; 6] = [
    "adopt",
    "--inbox=inbox",
    "--yes",
    "--watch=0s",
    "--retention=2d",
    "--removal-delay=0s",
];
const UNDO: [&str; 3] = ["adopt", "--inbox=inbox", "--undo"];
const DRY_RUN: [&str; 4] = ["adopt", "--inbox=inbox", "--undo", "--dry-run"];

async fn definition(scenario: &Scenario) -> String {
    scenario.admin.schema(&["-N", "inboxd*"]).await
}

async fn let_the_adopted_table_expire(scenario: &Scenario) {
    for _ in 0..3 {
        scenario.skip_days(2);
        scenario.run().await;
    }
    assert!(!scenario.exists("inbox_adopted").await);
}

#[tokio::test]
#[ignore = "slow"]
async fn keys_come_back_with_their_kinds_and_names_after_the_old_table_has_expired() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id bigserial primary key, key text, day int,
        constraint once unique (key), constraint pkey unique (day))";
    scenario.app.execute(table).await;
    let before = definition(&scenario).await;

    scenario
        .ok(&[&ADOPT[..], &["--key=key", "--accept-differences"]].concat())
        .await;
    let_the_adopted_table_expire(&scenario).await;
    scenario.ok(&UNDO).await;

    assert_eq!(definition(&scenario).await, before);
}

#[tokio::test]
async fn the_message_key_stays_unique_although_its_original_index_cannot_come_back() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (
        message_id uuid not null, topic text, note text, unique (message_id) include (note))";
    scenario.app.execute(table).await;
    scenario.ok(&[&ADOPT[..], &["--ahead=1"]].concat()).await;
    let_the_adopted_table_expire(&scenario).await;
    scenario.app.execute("alter table inbox drop note").await;
    assert_eq!(scenario.deliver(1).await, Ok(1));

    scenario
        .ok(&[&UNDO[..], &["--accept-differences"]].concat())
        .await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn forced_row_security_stays_or_is_refused_while_it_would_hide_rows_that_must_move() {
    let scenario = table_with_a_message().await;
    let force = "alter table inbox enable row level security, force row level security";
    scenario.ok(&ADOPT).await;
    scenario.app.execute(force).await;
    scenario.ok(&UNDO).await;
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(0));
    assert_eq!(attempt(&scenario.admin, "table inbox").await, Ok(1));

    let stop = "alter table inbox no force row level security";
    scenario.app.execute(stop).await;
    scenario.ok(&ADOPT).await;
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.app.execute(force).await;
    let refused = scenario.inboxd(&DRY_RUN).run().await;
    refused.fails(1, "force row-level security again after the undo");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_check_that_is_not_valid_is_refused_beforehand_only_if_it_would_stop_a_row() {
    let scenario = table_with_a_message().await;
    scenario.ok(&[&ADOPT[..], &["--ahead=1"]].concat()).await;
    let_the_adopted_table_expire(&scenario).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    let check = "alter table inbox add constraint new check (topic <> 'test') not valid";
    scenario.app.execute(check).await;
    // The partition that becomes the table is created after the check, so its copy is valid.
    scenario.skip_days(2);
    let run = scenario.inboxd(&["run", "--json"]).run().await;
    assert!(run.done("create").contains(&"inbox_2027_03_09".into()));

    for command in [&DRY_RUN[..], &UNDO] {
        let refused = scenario.inboxd(command).run().await;
        refused.fails(
            1,
            "the check constraint new is `not valid`, and would reject 1 row",
        );
        assert!(!refused.stderr.contains("send all new rows"), "{refused:?}");
    }

    scenario.app.execute("update inbox set topic = 'new'").await;
    scenario.ok(&UNDO).await;
    assert!(definition(&scenario).await.contains("NOT VALID"));
}

#[tokio::test]
#[ignore = "slow"]
async fn an_undo_says_beforehand_that_a_prepared_returning_star_will_fail() {
    let scenario = table_with_a_message().await;
    scenario.ok(&ADOPT).await;
    let mut consumer = scenario.app.connect().await;
    let prepare = format!("prepare claim as {} returning *; execute claim", insert(2));
    attempt_on(&mut consumer, &prepare).await.unwrap();

    let dry_run = scenario.ok(&DRY_RUN).await.stdout;
    let undo = scenario.ok(&UNDO).await.stderr;

    for text in [dry_run, undo] {
        assert!(
            text.contains("`returning *` then fails with SQLSTATE 0A000"),
            "{text}"
        );
    }
    let failure = attempt_on(&mut consumer, "execute claim").await;
    assert_eq!(failure, Err("0A000".into()));
}

#[tokio::test]
#[ignore = "slow"]
async fn the_command_that_an_undo_prints_adopts_the_table_with_its_whole_policy() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("create role orders").await;
    let table = r#"create table "My log" (
            a int, "B" int, c int unique, topic text, unique (a, "B"));
        insert into "My log" values (1, 1)"#;
    scenario.app.execute(table).await;
    let inbox = r#"--inbox="My log""#;
    let flags = [
        "adopt",
        inbox,
        "--yes",
        "--watch=0s",
        "--key=a,B",
        "--accept-differences",
        "--retention=90d",
        "--ahead=2",
        "--removal-delay=90m",
        "--on-expiry=keep",
        "--consumer-roles=orders",
        "--partition-schema=days",
        "--keep-while=topic <> 'it''s $done'",
    ];
    let policy = r#"select concat(stored -> 'key', stored -> 'policy')
        from col_description('"My log"'::regclass, 5) as comment,
            cast(substring(comment from '{.*') as json) as stored"#;
    scenario.ok(&flags).await;
    let before: String = scenario.app.value(policy).await;

    let undone = scenario.ok(&["adopt", "--undo", inbox]).await.stdout;
    paste(&scenario, &undone, "--retention 90d").await;

    assert_eq!(scenario.app.value::<String>(policy).await, before);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_difference_that_can_be_known_is_refused_before_anything_changes_until_it_is_accepted() {
    let scenario = Scenario::empty().await;
    let table =
        "create unlogged table inbox (message_id uuid primary key, topic text, n int unique);
        grant select on inbox to reader with grant option";
    scenario.admin.execute("create role reader login").await;
    scenario.app.execute(table).await;
    let reader = scenario.admin.as_role("reader");
    reader.execute("grant select on inbox to public").await;
    let key = ["--key=message_id", "--accept-differences", "--ahead=1"];
    scenario.ok(&[&ADOPT[..], &key].concat()).await;
    let_the_adopted_table_expire(&scenario).await;
    let migration = "create index by_day on inbox (inbox_day); create table inbox_pkey ();
        drop index inboxd_serial_1_inbox_2027_03_08;
        create index own on inbox_2027_03_08 (topic)";
    scenario.app.execute(migration).await;
    let before = scenario.admin.schema(&[]).await;

    let differences = [
        "the persistence is lost: `unlogged`",
        "the key inbox_n_key is lost",
        "the index own is added",
        "the grant to public by reader is lost",
        "the index public.by_day is lost: `uses inbox_day`",
    ];
    for command in [&DRY_RUN[..], &UNDO] {
        let refused = scenario.inboxd(command).run().await;
        refused.fails(1, "the key inbox_pkey cannot get its original name back");
        for difference in differences {
            refused.fails(1, difference);
        }
    }
    assert_eq!(scenario.admin.schema(&[]).await, before);

    let accept = ["adopt", "--inbox=inbox", "--undo", "--accept-differences"];
    let accepted = scenario.ok(&accept).await.stdout;
    for difference in differences {
        assert!(accepted.contains(difference), "{accepted}");
    }
    assert!(scenario.admin.is_inbox_ordinary().await);
    assert_eq!(scenario.deliver(1).await, Ok(1));
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

/// Runs an undo in whose last transaction `damage` takes a part away, as a fault of the undo would.
async fn undo_with(scenario: &Scenario, damage: &str) -> Output {
    let trigger = format!(
        "create or replace function damage() returns event_trigger language plpgsql
         set search_path = public as $$ begin
           if (select relkind = 'r' from pg_class where oid = to_regclass('inbox')) then
             {damage};
           end if;
         end $$;
         drop event trigger if exists damage;
         create event trigger damage on ddl_command_end when tag in ('alter publication')
           execute function damage()"
    );
    scenario.admin.execute(&trigger).await;
    let undo = ["adopt", "--inbox=inbox", "--undo", "--accept-moves"];
    scenario.inboxd(&undo).run().await
}

#[tokio::test]
#[ignore = "slow"]
async fn an_undo_that_would_lose_a_part_does_not_commit_and_names_both_ways_on() {
    let scenario = rich_table().await;
    scenario.admin.execute("drop publication everything").await;
    let more = "create statistics pair on topic, number from inbox;
        create publication feed for table inbox with (publish_via_partition_root)";
    scenario.app.execute(more).await;
    let flags = ["--subscribers-ready", "--ahead=1", "--key=message_id"];
    scenario.ok(&[&ADOPT[..], &flags].concat()).await;

    let losses = [
        ("alter table inbox alter topic set not null", "column topic"),
        (
            "alter table inbox alter number drop default",
            "default of number",
        ),
        (
            "alter table inbox alter id set increment 1",
            "sequence public.inbox_id_seq",
        ),
        (
            "alter table inbox alter topic set storage main",
            "statistics configuration of the column topic",
        ),
        (
            "alter table inbox drop constraint inbox_topic_check",
            "constraint inbox_topic_check",
        ),
        (
            "alter table inbox drop constraint inbox_topic_fkey",
            "constraint inbox_topic_fkey",
        ),
        (
            "alter index inbox_id_key rename to other",
            "key inbox_id_key",
        ),
        ("drop index pending", "index pending"),
        ("alter policy known on inbox using (true)", "policy known"),
        (
            "alter table inbox disable row level security",
            "row-level security is lost",
        ),
        (
            "alter table inbox disable trigger counted",
            "trigger counted",
        ),
        (
            "revoke update (done_at) on inbox from orders",
            "orders on the column done_at",
        ),
        ("grant delete on inbox to orders", "grant to orders is"),
        (
            "comment on column inbox.topic is null",
            "comment on the column topic",
        ),
        ("drop statistics pair", "statistics object public.pair"),
        (
            "alter table inbox set (fillfactor = 50)",
            "storage parameters",
        ),
        (
            "alter table inbox replica identity nothing",
            "replica identity is added",
        ),
        ("drop publication feed", "publication feed"),
    ];
    let damage = losses.map(|(statement, _)| statement).join("; ");
    let refused = undo_with(&scenario, &damage).await;
    for (_, difference) in losses {
        refused.fails(1, difference);
    }
    assert!(!scenario.admin.is_inbox_ordinary().await);
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_eq!(scenario.deliver(2).await, Ok(1));

    paste(&scenario, &refused.stderr, "--cancel").await;
    assert_eq!(scenario.problems().await, [""; 0]);

    let refused = undo_with(&scenario, "drop policy known on inbox").await;
    let accepted = paste(&scenario, &refused.stderr, "--accept-differences").await;
    assert!(accepted.contains("policy known is lost"), "{accepted}");
    assert!(scenario.admin.is_inbox_ordinary().await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_migration_that_the_last_step_has_waited_for_stays() {
    let scenario = table_with_a_message().await;
    scenario.ok(&[&ADOPT[..], &["--ahead=1"]].concat()).await;
    // This leaves the inbox pinned, with only the last step to go.
    let fail = "create function fail() returns event_trigger language plpgsql as $$ begin
            if to_regclass('public.inbox') is null then raise data_corrupted; end if; end $$;
        create event trigger fail on sql_drop execute function fail()";
    scenario.admin.execute(fail).await;
    let stopped = scenario.inboxd(&UNDO).run().await;
    stopped.fails(1, "`inboxd adopt --undo --inbox public.inbox`");
    scenario.admin.execute("drop function fail cascade").await;

    let migration = scenario
        .open_transaction("comment on table inbox is 'late'; grant select on inbox to public")
        .await;
    let mut undo = scenario.inboxd(&UNDO).start();
    scenario
        .wait_for("select from pg_locks where not granted and mode = 'ShareUpdateExclusiveLock'")
        .await;
    commit(migration).await;

    assert!(undo.ended().await.success(), "{}", undo.log());
    let table = definition(&scenario).await;
    assert!(
        table.contains("'late'") && table.contains("TO PUBLIC"),
        "{table}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_undo_keeps_no_lock_for_a_row_that_it_skips() {
    // This lock table has room for a few thousand locks.
    let settings = [
        ("max_connections", "20"),
        ("max_locks_per_transaction", "10"),
    ];
    let scenario = Scenario::on(Server::start(&settings)).await;
    let table = "create table inbox (message_id int primary key)";
    scenario.app.execute(table).await;
    scenario.ok(&ADOPT).await;
    scenario.live_days(1).await;
    for first in (0..10_000).step_by(200) {
        let batch = format!("insert into inbox select {first} + generate_series(0, 199)");
        scenario.app.execute(&batch).await;
    }
    super::undo::interrupt_undo(&scenario).await;

    let worker = scenario
        .open_transaction("select from inbox where message_id < 9999 for update")
        .await;
    let mut undo = scenario.inboxd(&UNDO).start();
    let last_row_has_moved = "select count(*) = 1 from inbox_adopted";
    eventually("a pass over the locked rows", async || {
        assert!(undo.process.try_wait().unwrap().is_none(), "{}", undo.log());
        let has_moved: bool = scenario.app.value(last_row_has_moved).await;
        has_moved.then_some(())
    })
    .await;
    commit(worker).await;

    assert!(undo.ended().await.success(), "{}", undo.log());
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(10_000));
}
