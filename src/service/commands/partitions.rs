//! `inboxd partitions`: lists the partitions. Other commands accept a day or a table of that list.

use std::{collections::HashMap, str::FromStr};

use serde_with::DeserializeFromStr;

use crate::service::{
    error::{Error, Result},
    health::{InboxView, PartitionView},
    inbox::{Day, Partition},
    postgres::{
        Store,
        catalog::statistics::{self, Refresh},
    },
    run::Context,
};

/// Returns the partitions of each inbox in the scope. Unlike a health check, it sends no insert.
pub(crate) async fn list(context: &Context) -> Result<Vec<PartitionView>> {
    let mut session = context.database.connect().await?;
    let observation = context.observe(&mut session).await?;
    observation.require_inbox(&context.scope)?;

    let (inboxes, now) = (&observation.inboxes, observation.now);
    let mut measured = HashMap::new();
    statistics::update(
        &mut session,
        &mut measured,
        inboxes,
        now,
        Refresh::Everything,
    )
    .await?;
    let last_run = Store::open(&mut session).await?.last_finished_run().await?;
    let views = inboxes
        .iter()
        .map(|inbox| InboxView::new(inbox, &measured, &observation, last_run.as_ref()));
    Ok(views.flat_map(|view| view.partitions).collect())
}

/// How an operator has named a partition.
#[derive(Clone, DeserializeFromStr)]
pub(crate) enum DayOrTable {
    Day(Day),
    Table(String),
}

impl DayOrTable {
    /// Returns the partition's day. A table also limits the context to its inbox.
    pub(crate) async fn resolve(&self, context: &mut Context) -> Result<Day> {
        let table = match self {
            Self::Day(day) => return Ok(*day),
            Self::Table(table) => table,
        };
        let mut session = context.database.connect().await?;
        let mut found = Vec::new();
        for inbox in context.observe(&mut session).await?.inboxes {
            let partition = inbox.partitions.iter().find(|it| has_name(it, table));
            found.extend(partition.and_then(day_of).zip(Some(inbox.parent.name)));
        }

        let [(day, inbox)] = &found[..] else {
            return Err(Error::not_found(
                "this name does not identify a partition of the inbox. Give a day as YYYY-MM-DD, \
                 or a table as `inboxd partitions` lists it",
            ));
        };
        context.scope.only = Some(inbox.clone());
        Ok(*day)
    }
}

/// The name may lack its schema, or the quotes that a shell has removed.
fn has_name(partition: &Partition, text: &str) -> bool {
    let printed = partition.name.to_string();
    text == printed || text == printed.replace('"', "") || text == partition.name.name
}

/// An adopted table covers many days. If one of them is on hold, a release must name that day.
fn day_of(partition: &Partition) -> Option<Day> {
    let first_held = partition.holds().into_keys().next();
    first_held.or(partition.range.day())
}

impl FromStr for DayOrTable {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        if text.contains(char::is_alphabetic) && text.contains(['_', '.']) {
            Ok(Self::Table(text.into()))
        } else {
            text.parse().map(Self::Day)
        }
    }
}
