//! The tests of the proof in `docs/how-it-works.md`. Most build a situation that only one
//! safeguard handles. To follow the proof, read the files in this order:
//!
//! 1. `search.rs`: the lock on the key, and the search for the stored row.
//! 2. `old_snapshots.rs`: the rows that the search cannot see.
//! 3. `fact_a_closing.rs` to `fact_d_rewrites.rs`: the four facts.
//! 4. `filter.rs`: why the filter never misses a key.
//! 5. `reset.rs` and `undo.rs`: the special cases.
//!
//! `guard/updates.rs` tests the refused updates, `guard/filter.rs` the segments and buckets of the
//! filter, and `guard/bulk_loads.rs` the remaining special case.

mod fact_a_closing;
mod fact_b_latest_day;
mod fact_c_opening;
mod fact_d_rewrites;
mod filter;
mod old_snapshots;
mod reset;
mod search;
mod undo;

use sqlx::PgConnection;

use crate::support::{
    filter::STATE,
    scenario::{Scenario, message_id},
};

const ADOPT: [&str; 4] = ["adopt", "--inbox=inbox", "--yes", "--key=message_id"];

/// Holds at the start of the first transaction after a repair, which leaves no filter.
const AFTER_REPAIR: &str = r#"obj_description('inbox_guard'::regproc) ~ '"filter":null'
    and pg_current_xact_id_if_assigned() is null"#;

/// Hides all rows from the owner of the inbox, and so from the guard and from inboxd.
const HIDE_ROWS: &str = "alter table inbox enable row level security, force row level security;
    create policy only_inserts on inbox for insert with check (true)";

/// Creates a table with the partitions `january` and `february`, and without a unique key.
async fn keyless_table() -> Scenario {
    let scenario = Scenario::empty().await;
    let tables = "
        create table inbox (message_id uuid, topic text, month int default 2)
            partition by list (month);
        create table january partition of inbox for values in (1);
        create table february partition of inbox for values in (2)";
    scenario.app.execute(tables).await;
    scenario
}

/// Appends messages to a partition of [`keyless_table`].
async fn store_in_month(scenario: &Scenario, month: u32, numbers: &[u32]) {
    for &number in numbers {
        let id = message_id(number);
        let insert = format!("insert into inbox values ('{id}', 'test', {month})");
        scenario.app.execute(&insert).await;
    }
}

/// A transaction that has locked a message's key, as in step 1 of the guard, and nothing else.
async fn lock_key(scenario: &Scenario, number: u32) -> PgConnection {
    let lock = format!(
        "select pg_advisory_xact_lock(uuid_hash_extended('{}', (state->>'seed')::bigint))
         from ({STATE}) as guard",
        message_id(number)
    );
    scenario.open_transaction(&lock).await
}
