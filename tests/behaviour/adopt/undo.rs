//! `inboxd adopt --undo` restores the ordinary table.

use super::*;

#[tokio::test]
async fn an_undo_gives_the_table_back_as_it_was_with_the_rows_since() {
    let scenario = rich_table().await;
    let definition = async || {
        scenario
            .admin
            .psql(r"\d+ inbox \dp public.* \dt+ inbox \d inbox_id_seq \df")
            .await
            .unwrap()
    };
    let before = definition().await;
    for number in [2, 3] {
        scenario
            .ok(&[
                "adopt",
                "--yes",
                "--keep-while=done_at is null",
                "--subscribers-ready",
            ])
            .await;
        scenario.live_days(1).await;
        assert_eq!(scenario.deliver(number).await, Ok(1));
        scenario.ok(&["adopt", "--undo"]).await;
        assert_eq!(definition().await, before);
    }
    let ids = "select array_agg(id order by id) from inbox";
    assert_eq!(scenario.app.value::<Vec<i64>>(ids).await, [5, 10, 15]);
}

#[tokio::test]
async fn an_undo_is_refused_once_another_day_has_rows() {
    let scenario = table_with_a_message().await;
    scenario.ok(&["adopt", "--yes"]).await;
    scenario.skip_days(2);
    assert_eq!(scenario.deliver(1).await, Ok(0));
    scenario
        .inboxd(&["adopt", "--undo"])
        .run()
        .await
        .fails(1, "too late");
}

#[tokio::test]
async fn an_undo_does_not_read_the_old_rows() {
    let scenario = table_with_a_message().await;
    let rows_read = async |table: &str| -> i64 {
        // A session reports its statistics when it ends.
        scenario
            .wait_for("select from pg_stat_activity having every(application_name <> 'inboxd')")
            .await;
        let query = format!("select pg_stat_get_tuples_returned('{table}'::regclass)");
        scenario.admin.value(&query).await
    };
    scenario.ok(&["adopt", "--yes"]).await;
    let before = rows_read("inbox_adopted").await;
    scenario.ok(&["adopt", "--undo"]).await;
    assert_eq!(rows_read("inbox").await, before);
}
