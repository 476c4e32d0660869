//! Looks for the sequences that are behind their ids, and remembers the result for a health check
//! that cannot look. A lock then neither holds the check up nor ends an alarm.

use std::collections::HashMap;

use super::blockage_rule::Blockages;
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Defect, Inbox, LaggingSequence, QualifiedName},
    postgres::{
        Session,
        catalog::{self, statistics::StatisticsByTable},
    },
};

/// The last search in each inbox, by its oid.
#[derive(Default)]
pub(super) struct Sequences(HashMap<u32, Search>);

#[derive(Default)]
struct Search {
    found: Vec<LaggingSequence>,
    /// How many rows the inbox had. `None` until a search has had a result.
    live_rows: Option<i64>,
}

impl Sequences {
    /// Adds a defect to each inbox with such a sequence. Returns the inboxes for which only an
    /// earlier result is known, if any.
    pub(super) async fn add_defects(
        &mut self,
        session: &mut Session,
        inboxes: &mut [Inbox],
        statistics: &StatisticsByTable,
        blockages: &Blockages,
    ) -> Result<Vec<QualifiedName>> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut unchecked = Vec::new();
        for inbox in inboxes {
            let table = &inbox.parent;
            if table.indexed_sequences.iter().all(|it| it.needs_scan) {
                continue;
            }
            let mut search = earlier.remove(&table.oid).unwrap_or_default();
            let partitions = inbox.attached().filter_map(|it| statistics.get(&it.oid));
            let live_rows = Some(partitions.map(|it| it.live).sum());

            // A search reads indexes, which would look like the progress of a blocked consumer.
            if blockages.is_watching(table.oid) && live_rows == search.live_rows {
                unchecked.push(table.name.clone());
            } else {
                let quick = catalog::Search::Quick;
                match catalog::lagging_sequences(session, table, &inbox.key, quick).await {
                    Ok(found) => search = Search { found, live_rows },
                    Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
                    // This role may not read the rows, or row-level security is forced.
                    Err(error) if error.is_permission_denied() => search = Search::default(),
                    Err(error) => {
                        tracing::debug!(%error, inbox = %table.name, "could not check a sequence");
                        unchecked.push(table.name.clone());
                    }
                }
            }

            let found = search.found.iter().cloned();
            inbox.defects.extend(found.map(Defect::LaggingSequence));
            self.0.insert(table.oid, search);
        }
        Ok(unchecked)
    }
}
