//! An adoption gives no role more access than it had, and none less.

use super::*;
use crate::support::scenario::attempt_and_roll_back;

const PROTECTED_TABLE: &str = "
    create table inbox (
        id int generated always as identity, message_id uuid primary key, topic text, note text
    );
    insert into inbox (message_id, topic)
        values (gen_random_uuid(), 'test'), (gen_random_uuid(), 'secret');

    grant select (topic), update (topic), delete on inbox to orders;
    grant select on inbox to auditor with grant option;
    grant select on sequence inbox_id_seq to auditor;
    alter default privileges grant all on sequences to orders;

    alter table inbox enable row level security;
    create policy reads on inbox for select to orders using (true);
    create policy no_secrets on inbox as restrictive for select using (topic <> 'secret');
    create policy updates on inbox for update to orders using (true) with check (topic <> 'bad');
    create schema other; create table other.inbox ();
    create policy of_another_table on other.inbox using (true);

    create function refuse() returns trigger language plpgsql as 'begin raise ''no''; end';
    create trigger unused after delete on inbox execute function refuse();
    create trigger read_only after update of note on inbox for each row execute function refuse();
    alter table inbox disable trigger unused, enable always trigger read_only";

/// A role, its statement, and the number of rows or the SQLSTATE.
const ANSWERS: &[(&str, &str, Result<u64, &str>)] = &[
    ("orders", "select topic from inbox", Ok(1)),
    ("orders", "select note from inbox", Err("42501")),
    ("orders", "update inbox set topic = 'good'", Ok(2)),
    ("orders", "update inbox set topic = 'bad'", Err("42501")),
    ("orders", "delete from inbox", Ok(0)),
    ("orders", "select nextval('inbox_id_seq')", Err("42501")),
    ("auditor", "table inbox", Ok(0)),
    ("auditor", "table inbox_id_seq", Ok(1)),
    (
        "auditor",
        "select where has_table_privilege('inbox', 'select with grant option')",
        Ok(1),
    ),
    (
        "postgres",
        "set session_replication_role = replica; update inbox set note = ''",
        Err("P0001"),
    ),
];

async fn assert_answers(scenario: &Scenario, when: &str) {
    for (role, statement, answer) in ANSWERS {
        assert_eq!(
            attempt_and_roll_back(&scenario.admin.as_role(role), statement).await,
            answer.map_err(String::from),
            "{role}, {when} the adoption: {statement}"
        );
    }
}

#[tokio::test]
async fn grants_policies_and_triggers_allow_and_refuse_the_same_statements_after_an_adoption() {
    let scenario = Scenario::empty().await;
    let roles = "create role orders login; create role auditor login";
    scenario.admin.execute(roles).await;
    scenario.app.execute(PROTECTED_TABLE).await;
    assert_answers(&scenario, "before").await;

    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    assert_answers(&scenario, "after").await;
}
