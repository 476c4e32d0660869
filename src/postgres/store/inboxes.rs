//! `inboxd.inboxes`: the inboxes that runs have seen, each with a copy of its policy.

use chrono::{DateTime, Utc};
use serde::Deserialize;
use uuid::Uuid;

use crate::{
    inbox::{Policy, QualifiedName, StoredPolicy},
    postgres::{DbError, Sql, Store, sql},
};

#[derive(Deserialize)]
struct Row {
    policy: StoredPolicy,
}

/// An inbox that a run has found to let duplicates through.
#[derive(Debug, Deserialize)]
pub(crate) struct Exposure {
    pub(crate) id: Uuid,
    /// When it was last seen to be exact.
    pub(crate) exact_at: Option<DateTime<Utc>>,
    pub(crate) exposed_by: String,
}

impl Store<'_> {
    pub(crate) async fn exposures(&mut self) -> Result<Vec<Exposure>, DbError> {
        self.read(sql!(
            "select id, exact_at, exposed_by from inboxd.inboxes where exposed_by is not null"
        ))
        .await
    }

    pub(crate) async fn inboxes(&mut self) -> Result<Vec<StoredPolicy>, DbError> {
        let mut rows: Vec<Row> = self.read(sql!("select policy from inboxd.inboxes")).await?;
        // A name from a control table must not reach a statement.
        for Row { policy: stored } in &mut rows {
            stored.policy.partition_schema = Policy::default().partition_schema;
        }
        Ok(rows
            .into_iter()
            .map(|row| row.policy)
            .filter(StoredPolicy::is_valid)
            .collect())
    }
}

pub(crate) fn save(stored: &StoredPolicy) -> Sql {
    sql!(
        "insert into inboxd.inboxes as old (id, policy) values ({id}, {policy})
         on conflict (id) do update set policy = excluded.policy
         where old.policy <> excluded.policy",
        id = stored.id,
        policy = Sql::json(stored),
    )
}

pub(crate) fn expose(id: Uuid, cause: &str) -> Sql {
    sql!(
        "update inboxd.inboxes set exposed_by = {cause} where id = {id}",
        id,
        cause
    )
}

/// For a fault that the catalog does not show. Earlier checks of the catalog then prove nothing.
pub(crate) fn expose_since_unknown(id: Uuid, cause: &str) -> Sql {
    sql!(
        "update inboxd.inboxes set exposed_by = {cause}, exact_at = null where id = {id}",
        id,
        cause
    )
}

pub(crate) fn confirm_exact(ids: Vec<Uuid>, at: DateTime<Utc>) -> Sql {
    sql!(
        "update inboxd.inboxes set exact_at = {at}, exposed_by = null
         where id = any (array[{ids}]::uuid[])",
        ids,
        at
    )
}

/// Shortens an exposure. The observer has seen the inbox more recently than the last run.
pub(crate) fn was_exact_at(id: Uuid, at: DateTime<Utc>) -> Sql {
    sql!(
        "update inboxd.inboxes set exact_at = greatest(exact_at, {at})
         where id = {id} and (exact_at is not null or exposed_by is null)",
        id,
        at
    )
}

/// Forgets an inbox, with its partitions and leases.
pub(crate) fn delete(name: &QualifiedName) -> Sql {
    sql!(
        "with gone as (delete from inboxd.inboxes where policy ->> 'table' = {name} returning id),
           leases as (delete from inboxd.leases where inbox in (table gone))
         delete from inboxd.partitions where inbox in (table gone)",
        name = name.to_string(),
    )
}
