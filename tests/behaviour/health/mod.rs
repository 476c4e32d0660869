//! The health status, its remedies, the history and the numbers.

mod alarms;
mod blockages;
mod consumer_roles;
pub(crate) mod damaged_indexes;
mod doubled;
mod end_of_gap;
mod history;
mod incidents;
mod numbers;
mod prepared_transactions;
mod remedies;
mod renewal;
mod sabotage;
mod slow_inserts;
mod stalls;
mod status;
mod stuck_removals;
mod test_inserts;
mod untested;
pub(crate) mod webhook;
mod webhook_failures;
