//! Hands an inbox back.

use sqlx::postgres::PgConnectOptions;
use tokio_util::sync::CancellationToken;

use crate::{
    inbox::{Policy, Range},
    plan::{Action, Step},
    postgres::{self, DbError, LOCK_WAIT, Script},
};

/// Hands an inbox back to its owner: one more partition takes all days to come, and inboxd forgets the table. The guard stays,
/// so that inserts remain exact.
pub(crate) async fn unmanage(options: &PgConnectOptions, policy: &Policy) -> Result<(), DbError> {
    let mut connection = postgres::connect(options).await?;
    postgres::acquire_run_lock(&mut connection, &CancellationToken::new()).await?;
    let states = postgres::read_inboxes(&mut connection, std::slice::from_ref(policy)).await?;
    let managed = states
        .iter()
        .flat_map(|state| &state.partitions)
        .filter(|partition| partition.managed);
    let mut names: Vec<String> = managed.map(|partition| partition.table.clone()).collect();
    let Some(state) = states.first().filter(|_| !names.is_empty()) else {
        return Err(DbError::found(
            format!("hand back {}", policy.table),
            "inboxd does not manage it",
            "`inboxd adopt --abandon` takes back an adoption that was interrupted",
        ));
    };
    let ends = state
        .attached()
        .map(|partition| partition.range.and_then(|range| range.to));
    // Without an end, there is a partition that takes all days to come already.
    if let Some(end) = ends
        .collect::<Option<Vec<_>>>()
        .and_then(|ends| ends.into_iter().max())
    {
        let rest = Step {
            inbox: policy.table.clone(),
            action: Action::Create,
            partition: policy.table.derived("rest"),
            range: Range {
                from: Some(end),
                to: None,
            },
            reason: String::new(),
        };
        postgres::execute(&mut connection, &postgres::script(&rest, state, policy)).await?;
        names.push(rest.partition);
    }
    let script = Script {
        statements: names
            .iter()
            .map(|name| format!("comment on table {name} is null"))
            .collect(),
        transaction: true,
        lock_wait: LOCK_WAIT,
    };
    postgres::execute(&mut connection, &script).await?;
    postgres::forget_partitions(&mut connection, &policy.table).await
}
