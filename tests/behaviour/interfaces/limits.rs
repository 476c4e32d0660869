//! Files that are too large, schedules that end, and the program's second execution.

use std::fs;

use crate::support::{database, inboxd};

const LIMIT: usize = 1 << 20;
const TOO_LARGE: &str = "larger than the limit of 1 MiB";

#[tokio::test]
async fn a_configuration_is_read_up_to_the_stated_size() {
    let database = database().await;
    let init = |size| inboxd(&database, &["init"]).config(&"#".repeat(size));
    init(LIMIT + 1).run().await.fails(1, TOO_LARGE);
    init(LIMIT).run().await.success();
}

#[tokio::test]
async fn a_file_for_a_url_or_a_token_is_refused_above_that_size() {
    let database = database().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, database.url.clone() + &" ".repeat(LIMIT)).unwrap();
    let path = file.path();

    let init = inboxd(&database, &["init"]).env("DATABASE_URL", "");
    let init = init.env("INBOXD_DATABASE__FILE", path);
    init.run().await.fails(1, TOO_LARGE);

    inboxd(&database, &["init"]).run().await.success();
    let tokens = format!("http.read_tokens = [{{ name = 'a', file = {path:?} }}]");
    let plan = inboxd(&database, &["plan"]).config(&tokens);
    plan.run().await.fails(0, TOO_LARGE);
}

#[tokio::test]
async fn a_schedule_may_have_seconds_but_no_year() {
    let database = database().await;
    let init = |cron| inboxd(&database, &["init"]).env("INBOXD_SCHEDULE__CRON", cron);
    for cron in ["0 0 3 * * * 2026", "0 0 3 * * * 2020-2999", "0 0 3 * * * *"] {
        init(cron).run().await.fails(1, "a year is not supported");
    }
    init("0 0 3 * * *").run().await.success();
}

#[tokio::test]
async fn the_process_that_was_started_serves_and_gets_the_signals() {
    let database = database().await;
    let mut service = inboxd(&database, &["serve", "--init"]).start();
    service.wait_for_status("healthy").await;
    let process = format!("/proc/{}", service.process.id().unwrap());
    let read = |name| fs::read_to_string(format!("{process}/{name}")).unwrap();
    assert_eq!(read("comm"), "inboxd\n");
    assert!(read("environ").contains("\0SSL_CERT_FILE=/dev/null\0"));
    assert!(!service.log().contains("WARN"), "{}", service.log());

    service.signal("TERM");
    assert_eq!(service.ended().await.code(), Some(0));
}
