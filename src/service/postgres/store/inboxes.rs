//! `inboxd.inboxes`: the inboxes that runs have seen, each with a copy of its policy.

use chrono::{DateTime, Utc};
use serde::Deserialize;
use uuid::Uuid;

use crate::service::{
    error::Result,
    inbox::{Policy, QualifiedName, StoredPolicy},
    postgres::{Sql, Store, sql},
};

#[derive(Deserialize)]
struct Row {
    policy: StoredPolicy,
}

impl Store<'_> {
    /// Returns, for each inbox, the last time that it was known to refuse all duplicates.
    pub(crate) async fn exact_times(&mut self) -> Result<Vec<(Uuid, DateTime<Utc>)>> {
        let query = sql!(
            "select json_agg(json_build_array(id, exact_at)) from inboxd.inboxes
             where isfinite(exact_at)"
        );
        let times: Option<_> = self.session.fetch_value(&self.role, query).await?;
        Ok(times.unwrap_or_default())
    }

    pub(crate) async fn inboxes(&mut self) -> Result<Vec<StoredPolicy>> {
        let mut rows: Vec<Row> = self.read(sql!("select policy from inboxd.inboxes")).await?;
        // Ignore the stored schema name. Other roles can edit this table, so DDL must not use it.
        for Row { policy: stored } in &mut rows {
            stored.policy.partition_schema = Policy::default().partition_schema;
        }
        let policies = rows.into_iter().map(|row| row.policy);
        Ok(policies.filter(StoredPolicy::is_valid).collect())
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

pub(crate) fn confirm_exact(ids: Vec<Uuid>, at: DateTime<Utc>) -> Sql {
    sql!(
        "update inboxd.inboxes set exact_at = {at} where id = any (array[{ids}]::uuid[])",
        ids,
        at
    )
}

/// Deletes all that the control tables know about an inbox and its partitions, except history.
pub(crate) fn delete(name: &QualifiedName) -> Sql {
    sql!(
        "with gone as (delete from inboxd.inboxes where policy ->> 'table' = {name} returning id),
           exposure as (delete from inboxd.problems using gone where key = 'exposure/' || id)
         delete from inboxd.partitions where inbox in (table gone)",
        name = name.to_string(),
    )
}
