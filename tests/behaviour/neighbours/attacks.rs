//! A consumer runs no code as the inbox's owner, if the operator follows our remedies, SECURITY.md
//! and `deploy/roles.sql`.

use crate::support::{
    Database,
    scenario::{Scenario, attempt, insert},
};

/// Fails with the SQLSTATE `TRAPS` if it runs as a role other than the one that has logged in.
const TRAP: &str = "create function pg_temp.trap() returns boolean language plpgsql as $$ begin
    if current_user <> session_user then raise sqlstate 'TRAPS'; end if;
    return true;
end $$";

const TEXT_WITH_TRAP: &str = "create domain pg_temp.text as pg_catalog.text check (pg_temp.trap())";

async fn attack(consumer: &Database, statements: &str) -> Result<u64, String> {
    attempt(consumer, &format!("begin; {TRAP}; {statements}; rollback")).await
}

#[tokio::test]
async fn the_remedy_for_a_function_without_a_search_path_keeps_inserts_working_and_is_safe() {
    for schema in ["public", r#""Lookup Tables""#] {
        let scenario = Scenario::empty().await;
        // The consumer owns the schema that `"$user"` means, with a name from the function.
        let roles = r#"alter role app set search_path = "$user", public;
            create role mallory login; create schema mallory authorization mallory;
            create table mallory."exists" ()"#;
        scenario.admin.execute(roles).await;
        let tables = format!(
            "create schema if not exists {schema};
             create table {schema}.topics as select 'test' as name;
             create function is_topic(topic text) returns boolean language plpgsql
                 as 'begin return exists (select from topics where name = topic); end';
             create function known(topic text) returns boolean language plpgsql
                 as 'begin return is_topic(topic); end';
             create table inbox (message_id uuid primary key, topic text check (known(topic)));
             grant usage on schema {schema} to mallory;
             grant select on {schema}.topics to mallory; grant select, insert on inbox to mallory"
        );
        scenario.app.execute(&tables).await;

        let adopt = ["adopt", "--inbox=inbox", "--yes"];
        let refusal = scenario.inboxd(&adopt).run().await.stderr;
        let mut commands = refusal.split('`');
        let remedy = commands.find(|it| it.starts_with("alter function"));
        let complete = format!("{schema}, pg_temp");
        let remedy = remedy.expect(&refusal).replace("pg_temp", &complete);
        scenario.app.execute(&remedy).await;
        scenario.ok(&adopt).await;

        let mallory = scenario.admin.as_role("mallory");
        assert_eq!(attempt(&mallory, &insert(1)).await, Ok(1), "{refusal}");
        scenario.live_days(1).await;
        let view = "create temporary view topics as select 'test' as name where pg_temp.trap();
            grant select on pg_temp.topics to public";
        let duplicate = format!("{view}; {}", insert(1));
        assert_eq!(attack(&mallory, &duplicate).await, Ok(0));
        let expected = r#"= "public", pg_temp`. The path must list every schema"#;
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[tokio::test]
async fn register_consumer_is_safe_under_any_search_path_once_a_run_has_upgraded_it() {
    let scenario = Scenario::inbox().await;
    let dump = include_str!("../fixtures/version_0_8.sql");
    let (_, rest) = dump
        .split_once("FUNCTION inboxd.register_consumer")
        .unwrap();
    let (old_function, _) = rest.split_once("$$;").unwrap();
    let setup = format!(
        "create or replace function inboxd.register_consumer {old_function}$$;
         comment on schema inboxd is 'Managed by inboxd: {{\"version\":1}}';
         create role mallory login; grant insert on inbox to mallory;
         grant create on schema public to mallory"
    );
    scenario.admin.execute(&setup).await;
    let mallory = scenario.admin.as_role("mallory");
    let register = format!(
        "{TEXT_WITH_TRAP}; create domain pg_temp.name as pg_catalog.name check (pg_temp.trap());
         create function public.equal(pg_catalog.text, pg_catalog.text) returns boolean
             language plpgsql as 'begin return pg_temp.trap(); end';
         create operator public.= (
             function = equal, leftarg = pg_catalog.text, rightarg = pg_catalog.text);
         set local search_path = public, pg_catalog;
         select inboxd.register_consumer('inbox', 'billing')"
    );
    let attack_after = async |change: &str| {
        let harden = format!("alter function inboxd.register_consumer {change}");
        scenario.admin.execute(&harden).await;
        attack(&mallory, &register).await
    };

    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.run().await;
    let result = attack_after("set search_path = ''").await;
    assert_eq!(result, Err("TRAPS".into()), "a paused run sends no DDL");

    scenario.ok(&["resume"]).await;
    scenario.run().await;
    for change in ["set search_path = ''", "reset search_path"] {
        assert_eq!(attack_after(change).await, Ok(1), "{change}");
    }
}

#[tokio::test]
async fn an_installation_that_follows_the_advice_withstands_a_malicious_consumer() {
    let scenario = Scenario::empty().await;
    let admin = &scenario.admin;
    let roles = include_str!("../../../deploy/roles.sql");
    admin.psql(roles).await.unwrap();
    let consumer = "create role mallory login in role inbox_consumer;
        revoke create on schema public from public";
    admin.execute(consumer).await;
    let mallory = admin.as_role("mallory");
    let squat = attempt(&mallory, "create schema inboxd_partitions").await;
    assert_eq!(squat, Err("42501".into()));

    let init = ["init", "--consumer-roles=inbox_consumer"];
    scenario.inboxd_as("inboxd", &init).run().await.success();
    let check = "create function valid(text) returns boolean language plpgsql
            as 'declare copy text := $1; begin return true; end';
        alter table inbox add check (valid(topic))";
    admin.execute(check).await;
    assert_eq!(attempt(&mallory, &insert(1)).await, Ok(1));
    scenario.skip_days(1);
    scenario.inboxd_as("inboxd", &["run"]).run().await.success();

    // The consumer's own call of the function comes first, and resolves the type.
    let duplicate = format!("{TEXT_WITH_TRAP}; {}; {}", insert(2), insert(1));
    assert_eq!(attack(&mallory, &duplicate).await, Err("TRAPS".into()));
    let mut advice = include_str!("../../../SECURITY.md").split('`');
    let secure = advice.find(|code| code.starts_with("alter function valid"));
    admin.execute(secure.unwrap()).await;
    assert_eq!(attack(&mallory, &duplicate).await, Ok(1));

    let on_own_table = "create temporary table mine (); create trigger mine before insert on mine";
    for forbidden in [
        "create function pg_temp.fire() returns trigger language plpgsql as 'begin end';
         create trigger mine before update on inbox execute function pg_temp.fire()",
        &format!("{on_own_table} execute function inboxd_partitions.inbox_guard()"),
        &format!("{on_own_table} execute function inboxd_partitions.inbox_note_change()"),
        "delete from inboxd_partitions.inbox_filter_2",
        "delete from inboxd.inboxes",
    ] {
        let result = attack(&mallory, forbidden).await;
        assert_eq!(result, Err("42501".into()), "{forbidden}");
    }
}
