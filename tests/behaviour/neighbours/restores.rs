//! Dumps, restores and `pg_upgrade`. The dump is taken while consumers work.

use super::*;
use crate::support::scenario::{attempt, insert_on_day};

/// How `$DB` is dumped, and how that is restored into the empty database `$TARGET`.
const INTO_ANOTHER_DATABASE: [(&str, &str); 9] = [
    (
        "pg_dump $DB >dump",
        "psql -q1 -v ON_ERROR_STOP=1 $TARGET -f dump",
    ),
    (
        "pg_dump --inserts $DB >dump",
        "psql -q1 -v ON_ERROR_STOP=1 $TARGET -f dump",
    ),
    ("pg_dump -Fc $DB >dump", "pg_restore -1 -d $TARGET dump"),
    (
        "pg_dump -Fd -j2 $DB -f dump",
        "pg_restore -e -j2 -d $TARGET dump",
    ),
    (
        "pg_dump -Fc --load-via-partition-root $DB >dump",
        "pg_restore -e -d $TARGET dump",
    ),
    (
        "pg_dump -Fc $DB >dump",
        "pg_restore -e -s -d $TARGET dump; pg_restore -e -a -d $TARGET dump",
    ),
    (
        "pg_dump -Fd $DB -f dump",
        "pg_restore -e -s -d $TARGET dump; pg_restore -e -a -j2 -d $TARGET dump",
    ),
    (
        "pg_dump -Fc $DB >dump",
        "pg_restore -e -s -d $TARGET dump; pg_restore -e -a --disable-triggers -d $TARGET dump",
    ),
    (
        "pg_dump -Fc $DB >dump",
        "for section in pre-data data post-data; do
            DATABASE_URL=${TARGET/postgres@/app@} inboxd run || true
            pg_restore -e --section=$section -d $TARGET dump
        done",
    ),
];

async fn dump(subject: &Subject<'_>, command: &str) {
    let traffic = Traffic::start(&subject.app, usual_claim, STORED).await;
    subject
        .execute(&format!("$ rm -rf dump; {command}"))
        .await
        .unwrap();
    traffic.assert_processed_once(&subject.admin).await;
}

/// Consumers start before anything else is done. The messages of the dump are duplicates.
async fn assert_restored(subject: &Subject<'_>, context: &str) {
    let first: i32 = subject
        .admin
        .value("select max(number) + 1 from work")
        .await;
    let traffic = Traffic::start(&subject.app, usual_claim, first.unsigned_abs()).await;
    if subject.is_inbox {
        subject.follow_remedies(&subject.problems().await).await;
        subject.assert_goes_on(context).await;
        assert_eq!(subject.problems().await, [Value::Null; 0], "{context}");
        let history = subject.inboxd(&["history"]).await.stdout;
        assert!(!history.contains("acknowledge"), "{context}: {history}");
    }
    traffic.assert_processed_once(&subject.admin).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dump_of_any_format_is_restored_with_every_message() {
    let scenario = templates().await;
    for (dump_command, restore) in INTO_ANOTHER_DATABASE {
        for template in ["ordinary", "postgres"] {
            let source = Subject::copy(&scenario, template, "source").await;
            dump(&source, dump_command).await;
            let target = Subject {
                is_inbox: source.is_inbox,
                ..Subject::copy(&scenario, "template0", "target").await
            };
            let restore = format!("$ TARGET=$DB; {restore}");
            target.execute(&restore).await.expect(&restore);
            assert_restored(&target, &restore).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dump_is_restored_over_a_database_that_has_newer_partitions_and_filters() {
    let scenario = templates().await;
    for (template, days) in [("ordinary", 0), ("postgres", 1), ("postgres", 3)] {
        let subject = Subject::copy(&scenario, template, "shop").await;
        subject.inboxd(&["run"]).await;
        dump(&subject, "pg_dump -Fc $DB >dump").await;
        for _ in 0..days {
            scenario.skip_days(1);
            subject.inboxd(&["run"]).await.success();
        }
        let restore = "$ pg_restore --clean --if-exists -1 -d $DB dump";
        subject.execute(restore).await.unwrap();
        assert_restored(&subject, restore).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_data_of_a_restore_needs_no_lock_for_each_message() {
    let scenario = three_days(Scenario::empty().await).await;
    let many = "do $$ begin for batch in 1..30 loop
        insert into inbox select gen_random_uuid(), '' from generate_series(1, 1000); commit;
    end loop; end $$";
    scenario.app.execute(many).await;
    let target = scenario.server.database().await;
    target
        .psql(&scenario.admin.dump(&["--schema-only"]).await)
        .await
        .unwrap();
    target
        .psql(&scenario.admin.dump(&["--data-only"]).await)
        .await
        .unwrap();
    assert_eq!(
        target.value::<i64>("select count(*) from inbox").await,
        30_600
    );
}

#[tokio::test]
async fn a_consumer_cannot_pass_as_a_restore() {
    let scenario = Scenario::second_day().await;
    let role = "create role worker login; grant insert on inbox to worker";
    scenario.admin.execute(role).await;
    // Only a row that names a day other than the default could pass.
    let insert = format!(
        "set check_function_bodies = off;
         do $$ begin perform set_config('search_path', '', false); end $$; {}",
        insert_on_day(1, 1)
    );
    let worker = scenario.admin.as_role("worker");
    assert_eq!(attempt(&worker, &insert).await, Ok(0));
}

#[tokio::test]
#[ignore = "needs PostgreSQL 18 from conda-forge, so tests/all runs it as a part of its own"]
async fn pg_upgrade_to_postgresql_18_keeps_every_message_and_the_undo() {
    let old = templates().await;
    for template in ["ordinary", "postgres"] {
        let subject = Subject::copy(&old, template, &format!("from_{template}")).await;
        let traffic = Traffic::start(&subject.app, usual_claim, STORED).await;
        traffic.assert_processed_once(&subject.admin).await;
    }
    let server = old.server.upgrade();
    let admin = Database::on_port(server.port, "postgres");
    let scenario = Scenario {
        app: admin.as_role("app"),
        admin,
        server,
    };
    for template in ["ordinary", "postgres"] {
        let admin = Database::on_port(scenario.server.port, &format!("from_{template}"));
        let subject = Subject {
            scenario: &scenario,
            app: admin.as_role("app"),
            admin,
            is_inbox: template == "postgres",
        };
        if subject.is_inbox {
            assert_eq!(subject.problems().await, [Value::Null; 0]);
            scenario.skip_days(1);
        }
        assert_restored(&subject, "pg_upgrade").await;
        if subject.is_inbox {
            let history = subject.inboxd(&["history"]).await.success().stdout;
            assert!(!history.contains("processed twice"), "{history}");
            subject
                .inboxd(&["adopt", "--inbox=inbox", "--undo"])
                .await
                .success();
            assert!(subject.admin.is_inbox_ordinary().await);
        }
    }
}
