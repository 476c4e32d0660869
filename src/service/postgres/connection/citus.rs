//! The statements that a session adds on a server with Citus. `postgres/citus.rs` has the reasons.

use std::time::Duration;

use crate::service::postgres::{Role, Script, Sql, sql};

/// Keeps the schemas that this session creates on the coordinator.
pub(super) fn keep_schemas_local() -> Script {
    let turn_off_sharding = sql!(
        "select set_config(name, 'off', false) from pg_settings
         where name = 'citus.enable_schema_based_sharding'"
    );
    Script::transaction(Role::Login, vec![turn_off_sharding])
}

/// Gives the workers this transaction's `lock_timeout`. Without it, a statement would wait there
/// for any open transaction, while inserts queue behind it. No other setting is passed on.
pub(super) fn limit_locks_on_workers_sql(lock_timeout: Duration) -> Sql {
    sql!(
        "do $body$ begin
           set local citus.propagate_set_commands = 'local';
           set local lock_timeout = {lock_timeout};
           set local citus.propagate_set_commands = 'none';
         end $body$",
        lock_timeout
    )
}

/// Wraps a statement in `execute`, so that Citus sees it alone.
pub(super) fn isolate_sql(statement: &Sql) -> Sql {
    sql!(
        "do $body$ begin execute {text}; end $body$",
        text = statement.to_string()
    )
}
