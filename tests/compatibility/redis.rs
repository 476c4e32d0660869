//! Why the ids of messages are not in Redis: the same consumer, killed between the same two steps.

use std::{path::Path, process::Stdio};

use tokio::process::Command;
use uuid::Uuid;

use crate::support::{Database, consumer::create_work, database, eventually, inboxd};

/// `CRASH` is where the first delivery is killed.
const KEY_THEN_WORK: &str = r#"
    [[ $(redis-cli -s socket set "$MESSAGE" 1 nx) == OK ]] || exit 0
    CRASH
    psql -Xqc "insert into work (message_id) values ('$MESSAGE')" "$DATABASE_URL""#;

const WORK_THEN_KEY: &str = r#"
    [[ $(redis-cli -s socket exists "$MESSAGE") == 0 ]] || exit 0
    psql -Xqc "insert into work (message_id) values ('$MESSAGE')" "$DATABASE_URL"
    CRASH
    redis-cli -s socket set "$MESSAGE" 1"#;

const INBOX: &str = r#"
    psql -Xq -v message="$MESSAGE" "$DATABASE_URL" <<'SQL'
    begin;
    insert into inbox (message_id, topic) values (:'message', 'orders') on conflict do nothing;
    \if :ROW_COUNT
    \! CRASH
    insert into work (message_id) values (:'message');
    \endif
    commit;
SQL"#;

/// Delivers a message. Returns whether the consumer came to its end, and so would acknowledge it.
async fn deliver(
    consumer: &str,
    crash: &str,
    message: Uuid,
    folder: &Path,
    database: &Database,
) -> bool {
    let mut process = Command::new("bash");
    process
        .args(["-ec", &consumer.replace("CRASH", crash)])
        .current_dir(folder)
        .kill_on_drop(true);
    process
        .env("MESSAGE", message.to_string())
        .env("DATABASE_URL", &database.url);
    process.output().await.unwrap().status.success()
}

#[tokio::test]
async fn a_crash_loses_or_doubles_a_message_whose_key_is_in_redis_and_not_one_in_the_inbox() {
    let folder = tempfile::tempdir().unwrap();
    let mut redis = Command::new("setpriv");
    redis.args([
        "--pdeathsig=KILL",
        "redis-server",
        "--port",
        "0",
        "--unixsocket",
        "socket",
        "--save",
        "",
    ]);
    let _redis = redis
        .current_dir(&folder)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    eventually("Redis listens", async || {
        folder.path().join("socket").exists().then_some(())
    })
    .await;
    let database = database().await;
    create_work(&database).await;
    inboxd(&database, &["init"]).run().await.success();

    let kill = ["kill -9 $$", "kill -9 $PPID"];
    let consumers = [
        (KEY_THEN_WORK, kill[0], 0),
        (WORK_THEN_KEY, kill[0], 2),
        (INBOX, kill[1], 1),
    ];
    for (consumer, kill, times_after_crash) in consumers {
        for (crash, times) in [("true", 1), (kill, times_after_crash)] {
            let message = Uuid::new_v4();
            let acknowledged = deliver(consumer, crash, message, folder.path(), &database).await;
            assert_eq!(acknowledged, crash == "true", "{consumer}");
            assert!(
                deliver(consumer, "true", message, folder.path(), &database).await,
                "{consumer}"
            );
            let count = format!("select count(*) from work where message_id = '{message}'");
            assert_eq!(database.value::<i64>(&count).await, times, "{consumer}");
        }
    }
}
