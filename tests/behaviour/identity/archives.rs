//! inboxd leaves a DBA's archives alone, although they have its partitions, its comments or its
//! triggers.

use super::*;
use crate::support::succeeded;

/// Lets four days pass, on which `inbox` must work and `table` must not change.
async fn assert_left_alone(scenario: &Scenario, table: &str) {
    let before = state_of(scenario, table).await;
    assert_eq!(before.1, Ok(1));
    for day in 3..7 {
        scenario.live_days(1).await;
        assert_takes_message(scenario, "inbox", day).await;
    }
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(state_of(scenario, table).await, before);
    assert!(!scenario.exists("inbox_2027_03_03").await, "days expire");
}

#[tokio::test]
async fn an_archive_keeps_its_day_and_no_command_gives_it_the_functions_of_the_inbox() {
    for (mode, refusal_of_undo) in [(GUARDED, "not an inbox"), (UUIDV7, "UUIDv7")] {
        let scenario = with_expired_day(mode).await;
        let create = create_like(mode, "inbox_archive", "including all");
        scenario.app.execute(&create).await;
        archive_first_day(&scenario).await;

        for (command, error) in [
            ("adopt --retention=365d --yes", "functions of public.inbox,"),
            ("adopt --undo", refusal_of_undo),
            ("init", "not an inbox"),
            ("repair", "not an inbox"),
        ] {
            let arguments = Vec::from_iter(command.split(' ').chain(["--inbox=inbox_archive"]));
            scenario.inboxd(&arguments).run().await.fails(1, error);
        }
        assert_left_alone(&scenario, "inbox_archive").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_archive_without_the_policy_or_with_the_triggers_of_the_inbox_is_left_alone() {
    for mode in MODES {
        for is_from_dump in [false, true] {
            let scenario = with_expired_day(mode).await;
            if is_from_dump {
                create_from_dump(&scenario).await;
            } else {
                let create = create_like(mode, "inbox_archive", "");
                scenario.app.execute(&create).await;
            }
            archive_first_day(&scenario).await;
            if is_from_dump {
                // Consumers could use it, as they use a tenant that was cloned from a dump.
                assert_eq!(named(&scenario).await, ["public.inbox_archive"]);
                scenario.ok(&["unmanage", "--inbox=inbox_archive"]).await;
            }
            assert_left_alone(&scenario, "inbox_archive").await;
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_archive_stays_one_after_its_inbox_is_dropped_unmanaged_or_undone() {
    let drop = r#"psql "$DATABASE_URL" -c 'drop table inbox'"#;
    let unmanage = "inboxd unmanage --inbox inbox";
    for (mode, end) in [
        (GUARDED, drop),
        (GUARDED, unmanage),
        (GUARDED, "inboxd adopt --undo --inbox inbox"),
        (UUIDV7, drop),
        (UUIDV7, unmanage),
    ] {
        let scenario = with_expired_day(mode).await;
        create_from_dump(&scenario).await;
        archive_first_day(&scenario).await;
        succeeded(scenario.shell(end, &[]).await);

        let before = scenario.app.schema(&[]).await;
        for _ in 0..4 {
            scenario.skip_days(1);
            let run = scenario.inboxd(&["run", "--json"]).run().await;
            assert_eq!(run.steps(), [""; 0], "{mode}: {end}");
            assert_eq!(run.json()["run"]["error"], Value::Null);
        }
        assert_eq!(scenario.app.schema(&[]).await, before, "{mode}: {end}");
        assert_named(&scenario, "public.inbox_archive").await;

        // The functions still belong to the table that inboxd no longer manages.
        if end == unmanage {
            scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
            assert_takes_message(&scenario, "inbox", 6).await;
        }
    }
}

#[tokio::test]
async fn an_archive_that_has_taken_all_days_is_named_and_untouched() {
    for mode in MODES {
        let scenario = with_expired_day(mode).await;
        let create = create_like(mode, "archive", "including all");
        scenario.app.execute(&create).await;
        move_days(&scenario, "", "inbox", "archive").await;

        let before = state_of(&scenario, "archive").await;
        endure_days(&scenario, 4).await;
        assert_eq!(state_of(&scenario, "archive").await, before);
        assert_takes_message(&scenario, "inbox", 6).await;
        assert_named(&scenario, "public.archive").await;

        scenario.ok(&["unmanage", "--inbox=archive"]).await;
        scenario.live_days(1).await;
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(attempt(&scenario.app, "table archive").await, Ok(1));
    }
}

#[tokio::test]
async fn a_second_inbox_keeps_its_own_names_when_it_receives_a_day() {
    let scenario = with_expired_day(UUIDV7).await;
    let init = [
        "init",
        "--inbox=second",
        UUIDV7,
        "--retention=1d",
        "--ahead=1",
    ];
    scenario.ok(&init).await;
    move_days(&scenario, FIRST_PARTITION, "inbox", "second").await;

    scenario.live_days(2).await;
    assert!(scenario.is_attached("second_2027_03_06").await);
    for inbox in ["inbox", "second"] {
        assert_takes_message(&scenario, inbox, 4).await;
    }
    assert_eq!(scenario.problems().await, [""; 0]);
}

/// Function revision 2 could record an archive as an inbox.
#[tokio::test]
#[ignore = "slow"]
async fn an_archive_that_is_on_record_is_reported_until_it_is_unmanaged() {
    let scenario = with_expired_day(GUARDED).await;
    create_from_dump(&scenario).await;
    archive_first_day(&scenario).await;
    let record = r#"insert into inboxd.inboxes (id, policy)
        select new_id, policy - 'table_version'
            || jsonb_build_object('id', new_id, 'table', 'public.inbox_archive')
        from inboxd.inboxes, gen_random_uuid() as new_id"#;
    scenario.app.execute(record).await;
    let problems = scenario.problems().await;
    assert_eq!(problems, ["inbox_archive: the table is not an inbox"]);

    scenario.ok(&["unmanage", "--inbox=inbox_archive"]).await;
    assert_left_alone(&scenario, "inbox_archive").await;
}
