//! `inboxd.inboxes`: the record of each inbox, which says which table it is, and has a copy of its
//! policy. Names change and are reused, so every statement finds a record by its id.

use std::collections::BTreeSet;

use chrono::{DateTime, Utc};
use serde::Deserialize;
use serde_json::json;
use uuid::Uuid;

use super::problems::GAP_KEY_PREFIX;
use crate::service::{
    inbox::{Inbox, Policy, QualifiedName, StoredPolicy},
    inspect::Record,
    postgres::{Sql, sql},
};

#[derive(Deserialize)]
pub(super) struct Row {
    policy: StoredPolicy,
    table_version: Option<String>,
    former_names: Option<BTreeSet<QualifiedName>>,
}

impl Row {
    /// `None` if the copy of the policy is not valid.
    pub(super) fn into_record(self) -> Option<Record> {
        let mut stored = self.policy;
        // Ignore the stored schema name. Other roles can edit this table, so DDL must not use it.
        stored.policy.partition_schema = Policy::default().partition_schema;
        stored.is_valid().then(|| Record {
            stored,
            table_version: self.table_version,
            former_names: self.former_names.unwrap_or_default(),
        })
    }
}

/// A period in which every scheduled run has postponed the removals of an inbox for a standby.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Postponement {
    pub(crate) since: DateTime<Utc>,
    /// Whether `inboxd.runs` has a later run that has postponed a removal too, of any inbox.
    pub(crate) is_repeated: bool,
}

pub(super) fn select_sql() -> Sql {
    sql!(
        "select policy - 'table_version' - 'former_names' as policy,
           policy -> 'table_version' as table_version, policy -> 'former_names' as former_names
         from inboxd.inboxes where jsonb_typeof(policy) = 'object' order by id"
    )
}

/// Returns the query for the last time at which each inbox was known to refuse all duplicates.
/// `isfinite` leaves out null and `infinity`, which would fail the parsing of the whole result.
pub(super) fn select_unique_times_sql() -> Sql {
    sql!(
        "select coalesce(json_agg(json_build_array(id, exact_at)), '[]') from inboxd.inboxes
         where isfinite(exact_at)"
    )
}

/// Returns the query for the time since which each inbox's removals have waited for a standby.
pub(super) fn select_postponements_sql() -> Sql {
    sql!(
        r#"select coalesce(json_object_agg(id, json_build_object(
           'since', postponed_since,
           'is_repeated', exists (
             select 1 from inboxd.runs
             where started_at > postponed_since and steps @> '[{"outcome": "postponed"}]')
         )), '{}')
         from inboxd.inboxes where isfinite(postponed_since)"#
    )
}

/// Records that the inbox's removals wait for a standby. An earlier start of that wait stays.
pub(crate) fn postpone_removals_sql(id: Uuid, now: DateTime<Utc>) -> Sql {
    sql!(
        "update inboxd.inboxes set postponed_since = least(postponed_since, {now}) where id = {id}",
        now,
        id
    )
}

pub(crate) fn end_postponement_sql(id: Uuid) -> Sql {
    sql!(
        "update inboxd.inboxes set postponed_since = null where id = {id}",
        id
    )
}

/// Stores the record of an inbox. An unchanged row is not written again.
pub(crate) fn save_sql(inbox: &Inbox) -> Sql {
    // A table that is only planned has no version yet.
    let version = Some(&inbox.parent.table_version).filter(|version| !version.is_empty());
    let mut record = json!(inbox.stored);
    record["table_version"] = json!(version);
    record["former_names"] = json!(inbox.former_names);
    sql!(
        "insert into inboxd.inboxes as old (id, policy) values ({id}, {policy})
         on conflict (id) do update set policy = excluded.policy
         where old.policy <> excluded.policy",
        id = inbox.stored.id,
        policy = Sql::json(&record),
    )
}

/// Records that these inboxes were known to refuse all duplicates at the time `at`.
pub(crate) fn confirm_unique_sql(ids: Vec<Uuid>, at: DateTime<Utc>) -> Sql {
    sql!(
        "update inboxd.inboxes set exact_at = {at} where id = any (array[{ids}]::uuid[])",
        ids,
        at
    )
}

/// Deletes the name that the library has registered for the only consumer of an inbox.
pub(super) fn delete_consumer_sql(inbox: &QualifiedName) -> Sql {
    sql!(
        "delete from inboxd.consumers where inbox = format('%I.%I', {schema}, {name})
         returning name",
        schema = inbox.schema,
        name = inbox.name,
    )
}

/// Gives the record `id` to `inbox`, with its gap, its backoff and its count of doubled messages.
/// Its partitions are forgotten, because a run records those that `inbox` has.
pub(crate) fn hand_over_sql(id: Uuid, inbox: &Inbox) -> Sql {
    sql!(
        "update inboxd.inboxes set id = {new_id}, exact_at = null, postponed_since = null
         where id = {id};
         update inboxd.problems set key = replace(key, {id}::text, {new_id}::text), inbox = {name}
         where key ^@ ({GAP_KEY_PREFIX} || {id});
         delete from inboxd.partitions where inbox = {id}",
        id,
        new_id = inbox.stored.id,
        name = inbox.name().to_string(),
        GAP_KEY_PREFIX,
    )
}

/// Deletes all that the control tables know about an inbox and its partitions, except history.
pub(crate) fn delete_sql(id: Uuid) -> Sql {
    // The keys of the gap and of the rows of `marks.rs` begin with `problems::gap_key`.
    sql!(
        "with gone as (delete from inboxd.inboxes where id = {id} returning id),
           gap as (delete from inboxd.problems using gone where key ^@ ({GAP_KEY_PREFIX} || id))
         delete from inboxd.partitions where inbox = {id}",
        id,
        GAP_KEY_PREFIX
    )
}
