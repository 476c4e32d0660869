//! Compares the clocks of the host and the database. A wrong clock could make partitions expire too
//! early, so a run removes none while the two disagree.

use chrono::TimeDelta;

use crate::service::postgres::catalog::ServerState;

/// No partition is removed while the host's and the database's clocks differ by more than this.
const CLOCK_TOLERANCE: TimeDelta = TimeDelta::minutes(5);

/// The difference between the clocks of database and host, if it is beyond the tolerance.
pub(crate) fn excessive_difference(server: &ServerState) -> Option<TimeDelta> {
    let difference = (server.now - server.host_time).abs();
    (difference > CLOCK_TOLERANCE).then_some(difference)
}
