//! The ways in which a simpler guard doubles a message or fails an insert.

use crate::support::scenario::{Scenario, attempt, finish, insert};

#[tokio::test]
async fn a_setting_alone_does_not_switch_the_guard_off() {
    let scenario = Scenario::second_day().await;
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
    let scenario = Scenario::second_day().await;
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
                finish(scenario.snapshot().await, &insert(number * 10)).await,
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
    let scenario = Scenario::second_day().await;
    let trigger = "select pg_get_triggerdef(min(oid)) from pg_trigger
                   where tgname = 'inboxd_key' and tgparentid = 0";
    let trigger: String = scenario.app.value(trigger).await;
    let change = "drop trigger inboxd_key on inbox; alter table inbox alter message_id type text";
    scenario.app.execute(&format!("{change}; {trigger}")).await;
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn the_time_zone_of_a_consumer_does_not_choose_the_partition() {
    let scenario = Scenario::inbox().await;
    let far_east = format!("set timezone = 'Pacific/Kiritimati'; {}", insert(2));
    assert_eq!(attempt(&scenario.app, &far_east).await, Ok(1));
    assert_eq!(
        attempt(&scenario.app, "table inbox_2027_03_01").await,
        Ok(2)
    );
}
