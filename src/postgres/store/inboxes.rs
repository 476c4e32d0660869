//! `inboxd.inboxes`: the inboxes that runs have seen, each with a copy of its policy.

use serde::Deserialize;

use super::Store;
use crate::{
    inbox::{Policy, QualifiedName, StoredPolicy},
    postgres::{DbError, Sql, sql},
};

#[derive(Deserialize)]
struct Row {
    policy: StoredPolicy,
}

impl Store<'_> {
    pub(crate) async fn inboxes(&mut self) -> Result<Vec<StoredPolicy>, DbError> {
        let mut rows: Vec<Row> = self.read(sql!("select policy from inboxd.inboxes")).await?;
        // These names would reach a statement.
        for Row { policy: stored } in &mut rows {
            stored.policy.consumer_roles.clear();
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

/// Forgets an inbox, with its partitions and leases.
pub(crate) fn delete(name: &QualifiedName) -> Sql {
    sql!(
        "with gone as (delete from inboxd.inboxes where policy ->> 'table' = {name} returning id),
           leases as (delete from inboxd.leases where inbox in (table gone))
         delete from inboxd.partitions where inbox in (table gone)",
        name = name.to_string(),
    )
}
