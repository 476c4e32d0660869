//! The health of the inboxes: one verdict for the CLI, the page, the API and the metrics.

pub(crate) mod check;
pub(crate) mod snapshot;
pub(crate) mod verdict;
