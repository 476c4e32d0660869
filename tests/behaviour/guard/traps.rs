//! The ways in which a simpler guard doubles a message or fails an insert.

use sqlx::PgConnection;

use crate::support::scenario::{Scenario, attempt, attempt_on, commit, insert};

async fn snapshot(scenario: &Scenario) -> PgConnection {
    scenario
        .open_transaction("set transaction isolation level repeatable read; select")
        .await
}

/// Ends a transaction with an insert.
async fn finish(mut transaction: PgConnection, sql: &str) -> Result<u64, String> {
    attempt_on(&mut transaction, &format!("{sql}; commit")).await
}

#[tokio::test]
async fn a_row_that_the_snapshot_cannot_see_raises_40001_in_an_open_and_in_a_closed_partition() {
    let scenario = Scenario::inbox().await;
    let [before_closing, after_closing, new] = [
        snapshot(&scenario).await,
        snapshot(&scenario).await,
        snapshot(&scenario).await,
    ];
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.skip_days(1);
    assert_eq!(
        finish(before_closing, &insert(2)).await,
        Err("40001".into())
    );
    scenario.live_days(2).await;
    assert_eq!(finish(after_closing, &insert(2)).await, Err("40001".into()));
    assert_eq!(finish(new, &insert(3)).await, Ok(1));
}

#[tokio::test]
async fn a_visible_row_in_the_own_partition_may_have_moved_since() {
    let scenario = Scenario::inbox().await;
    let old = snapshot(&scenario).await;
    scenario.skip_days(1);
    assert_eq!(scenario.deliver(1).await, Ok(0));
    scenario.skip_days(-1);
    assert_eq!(finish(old, &insert(1)).await, Err("40001".into()));
}

#[tokio::test]
async fn another_unique_key_does_not_hide_an_invisible_row_from_the_trial_insert() {
    let scenario = Scenario::empty().await;
    scenario
        .app
        .execute(
            "create table inbox (other int unique, id int unique); insert into inbox values (1, 1)",
        )
        .await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--key=id",
            "--accept-differences",
        ])
        .await;
    let old = snapshot(&scenario).await;
    scenario
        .app
        .execute("insert into inbox values (2, 2)")
        .await;
    scenario.skip_days(2);
    assert_eq!(
        finish(old, "insert into inbox values (1, 2)").await,
        Err("40001".into())
    );
}

#[tokio::test]
async fn a_setting_alone_does_not_switch_the_guard_off() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    let switch = r#"do $$ begin
        perform set_config(
            'inboxd.guarded', uuid_hash_extended(message_id, seed::bigint)::text, true)
        from inbox, substring(obj_description('inbox_guard'::regproc) from '"seed":(\d+)') as seed;
        assert current_setting('inboxd.guarded') <> '';
    end $$"#;
    assert_eq!(
        attempt(&scenario.app, &format!("{switch}; {}", insert(1))).await,
        Ok(0)
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_is_not_opened_while_a_statement_runs_that_may_not_know_it() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let writer = scenario.open_transaction(&insert(2)).await;
    let last_day = "select pg_get_function_sqlbody('inbox_day'::regproc) ~ '03-06'";
    scenario.ok(&["policy", "--ahead=5"]).await;
    scenario.run().await;
    assert!(!scenario.app.value::<bool>(last_day).await);
    commit(writer).await;

    let version =
        "select xmin::text from pg_attribute where attrelid = 'inbox'::regclass and attnum = 4";
    let before: String = scenario.app.value(version).await;
    scenario.run().await;
    assert!(scenario.app.value::<bool>(last_day).await);
    assert_ne!(
        scenario.app.value::<String>(version).await,
        before,
        "sessions read the inbox again"
    );
}

#[tokio::test]
async fn a_new_message_on_the_slow_path_locks_no_closed_partition() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(2).await;
    scenario.skip_days(1);
    let generic = format!("set plan_cache_mode = force_generic_plan; {}", insert(2));
    let _open = scenario.open_transaction(&generic).await;
    let first = "select min(relname::text) from pg_locks join pg_class on oid = relation
                 where relname ~ '^inbox_2' and mode <> 'ShareUpdateExclusiveLock'";
    assert_eq!(
        scenario.admin.value::<String>(first).await,
        "inbox_2027_03_03"
    );
}

#[tokio::test]
async fn columns_and_constraints_that_come_later_have_no_effect_on_the_guard() {
    let scenario = Scenario::inbox().await;
    let changes = "create table topics (name text primary key); insert into topics values ('test');
        alter table inbox drop processed_at, add payload int not null default 0,
            add check (topic = 'test'), add foreign key (topic) references topics;
        alter table inbox alter payload drop default";
    scenario.app.execute(changes).await;
    for number in [2, 3] {
        scenario.skip_days(9);
        for (number, rows) in [(number, 1), (1, 0)] {
            let claim = insert(number)
                .replace("topic)", "topic, payload)")
                .replace("'test'", "'test', 1");
            assert_eq!(finish(snapshot(&scenario).await, &claim).await, Ok(rows));
        }
        assert_eq!(scenario.run().await.failures(), [""; 0]);
    }
}

#[tokio::test]
async fn the_next_run_follows_a_renamed_column_of_the_key() {
    let scenario = Scenario::inbox().await;
    scenario
        .app
        .execute("alter table inbox rename message_id to id")
        .await;
    scenario.live_days(1).await;
    assert_eq!(
        attempt(&scenario.app, &insert(1).replace("message_id", "id")).await,
        Ok(0)
    );
}

#[tokio::test]
async fn the_next_run_resets_a_damaged_sequence_or_filter() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    let reset = "reset inbox, filter inbox, remove_filter inbox";
    let damages = [
        (
            "drop table inbox_filter_2",
            "repair_guard inbox, filter inbox, count_doubled inbox",
        ),
        (
            "drop sequence inbox_latest",
            "repair_guard inbox, filter inbox, remove_filter inbox, count_doubled inbox",
        ),
        ("select setval('inbox_latest', 1000000000000)", reset),
        (
            "begin; insert into inbox values (gen_random_uuid(), '', null, current_date + 7);
             rollback",
            reset,
        ),
    ];
    for (number, (damage, steps)) in (2..).zip(damages) {
        scenario.app.execute(damage).await;
        if !damage.starts_with("drop") {
            assert_eq!(
                finish(snapshot(&scenario).await, &insert(number * 10)).await,
                Ok(1)
            );
        }
        assert_eq!(scenario.run().await.steps().join(", "), steps, "{damage}");
        assert_eq!(
            (scenario.deliver(1).await, scenario.deliver(number).await),
            (Ok(0), Ok(1))
        );
        let is_today = "select date 'epoch' + last_value::int = current_date from inbox_latest";
        assert!(scenario.app.value::<bool>(is_today).await);
    }
}

#[tokio::test]
async fn a_key_is_recognised_after_a_change_of_its_type() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    let trigger = "select pg_get_triggerdef(min(oid)) from pg_trigger
                   where tgname = 'inboxd_key' and tgparentid = 0";
    let trigger: String = scenario.app.value(trigger).await;
    let change = "drop trigger inboxd_key on inbox; alter table inbox alter message_id type text";
    scenario.app.execute(&format!("{change}; {trigger}")).await;
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_check_of_one_partition_does_not_hide_an_invisible_row_from_the_trial_insert() {
    let scenario = Scenario::inbox().await;
    scenario
        .app
        .execute("alter table inbox_2027_03_01 add check (topic = 'test')")
        .await;
    let old = snapshot(&scenario).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.skip_days(1);
    assert_eq!(
        finish(old, &insert(2).replace("test", "other")).await,
        Err("23514".into())
    );
}

#[tokio::test]
async fn a_partition_that_trial_inserts_do_not_know_takes_no_row() {
    let scenario = Scenario::inbox().await;
    let insert = "create table own partition of inbox for values from ('2030-01-01') to (maxvalue);
                  insert into inbox values (gen_random_uuid(), '', null, '2030-01-01')";
    assert_eq!(attempt(&scenario.app, insert).await, Err("IX002".into()));
}
