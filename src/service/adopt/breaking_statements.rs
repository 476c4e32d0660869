//! The statements that work on an ordinary table and fail on an inbox, and the search for them in
//! `pg_stat_statements` and in functions. It changes nothing, and so serves the dry run.
//!
//! A finding names the role and the kind of statement. It never quotes the statement, which may
//! contain the values of a message.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;
use strum::{IntoStaticStr, VariantArray};

use super::{
    facts::Source,
    report::{Finding, Severity},
};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Identifier, PartitionBy, QualifiedName},
    postgres::{Role, Session, Sql, sql, sql_file},
};

/// `pg_stat_statements` remembers a statement long after it was fixed. So a statement counts as
/// being in use only if its number of calls grows within this time.
const SAMPLE_TIME: Duration = Duration::from_secs(3);

/// The kinds that `sql/adopt/breaking_kinds.sql` recognises.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, IntoStaticStr, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(super) enum Kind {
    ConflictTarget,
    Upsert,
    Ctid,
}

/// The calls of one kind of statement by one role.
#[derive(Deserialize)]
struct Calls {
    role: Identifier,
    kind: Kind,
    count: i64,
}

/// The search for statements that would break one table.
pub(super) struct Search<'a> {
    pub(super) table: &'a QualifiedName,
    pub(super) partition_by: PartitionBy,
    /// Whether the operator has chosen to adopt although such statements are in use.
    pub(super) is_overridden: bool,
}

impl Kind {
    fn description(self) -> &'static str {
        match self {
            Self::ConflictTarget => "an insert with a conflict target, such as `on conflict (id)`",
            Self::Upsert => "an upsert, `on conflict … do update`",
            Self::Ctid => "a delete or an update by `ctid`",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::ConflictTarget => {
                "It fails on an inbox. Deploy `on conflict do nothing`, which works on both"
            }
            Self::Upsert => {
                "It fails on an inbox. Insert with `on conflict do nothing`, and update the row if \
                 none was inserted"
            }
            Self::Ctid => {
                "It fails on an inbox. Stop the cleanup job, because the retention takes its \
                 place, or let the statement use the key"
            }
        }
    }
}

/// `sql/adopt/breaking_kinds.sql` for one table.
pub(super) fn kinds_query(table: &QualifiedName) -> Sql {
    sql!(
        sql_file!("adopt/breaking_kinds"),
        schema = table.schema,
        table = table.name
    )
}

impl Search<'_> {
    /// A UUIDv7 inbox has a real key, so it takes conflict targets and upserts.
    pub(super) fn breaks(&self, kind: Kind) -> bool {
        self.partition_by == PartitionBy::InboxDay || kind == Kind::Ctid
    }

    /// The finding for a statement that a role is sending now.
    pub(super) fn in_use(&self, role: &Identifier, kind: Kind) -> Finding {
        let cause = format!("the role {role} sends {}", kind.description());
        if self.is_overridden {
            return Severity::Warning.finding(cause, kind.remedy());
        }
        let remedy = format!("{}. --ignore-statements adopts regardless", kind.remedy());
        Severity::Change.finding(cause, remedy)
    }

    /// Finds the functions whose text has such a statement. They may no longer be called.
    pub(super) async fn in_functions(&self, session: &mut Session) -> Result<Vec<Finding>> {
        let query = sql!(
            "select coalesce(json_agg(distinct jsonb_build_array(name, kind)), '[]')
             from (
               select oid::regprocedure::text as name,
                 coalesce(pg_get_function_sqlbody(oid), prosrc) as text
               from pg_proc where oid >= 16384 and probin is null and proname <> 'inboxd_watch'
                 and coalesce(pg_get_function_sqlbody(oid), prosrc) ~* 'ctid|conflict'
               offset 0
             ) as sent, lateral ({kinds}) as breaking",
            kinds = kinds_query(self.table),
        );
        let mut found: Vec<(String, Kind)> = session.fetch_value(&Role::Login, query).await?;
        found.retain(|(_, kind)| self.breaks(*kind));
        let warning = |(name, kind): (String, Kind)| {
            let cause = format!("the function {name} contains {}", kind.description());
            Severity::Warning.finding(cause, kind.remedy())
        };
        Ok(found.into_iter().map(warning).collect())
    }

    /// Finds such statements in `pg_stat_statements`. It takes [`SAMPLE_TIME`] if there are any.
    pub(super) async fn in_statistics(
        &self,
        session: &mut Session,
        schema: &Identifier,
    ) -> Result<Vec<Finding>> {
        let before = self.calls(session, schema).await?;
        if before.is_empty() {
            return Ok(Vec::new());
        }
        tokio::time::sleep(SAMPLE_TIME).await;
        let unchanged =
            BTreeSet::from_iter(before.iter().map(|old| (&old.role, old.kind, old.count)));
        let finding = |Calls { role, kind, count }| {
            if !unchanged.contains(&(&role, kind, count)) {
                return self.in_use(&role, kind);
            }
            Severity::Warning.finding(
                format!(
                    "the role {role} has sent {}, but not just now",
                    kind.description()
                ),
                format!(
                    "Make sure that no nightly job still does. {}",
                    kind.remedy()
                ),
            )
        };
        Ok(self
            .calls(session, schema)
            .await?
            .into_iter()
            .map(finding)
            .collect())
    }

    async fn calls(&self, session: &mut Session, schema: &Identifier) -> Result<Vec<Calls>> {
        let query = sql!(
            r"select coalesce(json_agg(result), '[]') from (
                select pg_get_userbyid(userid) as role, kind, sum(calls) as count
                from (
                  select userid, calls, query as text from {schema}.pg_stat_statements
                  where dbid = (select oid from pg_database where datname = current_database())
                    and query ~* 'ctid|conflict' and query !~* '^\s*(create|explain)\M|\minboxd\.'
                  offset 0
                ) as sent, lateral ({kinds}) as breaking
                group by 1, 2 order by 1, 2
              ) as result",
            schema,
            kinds = kinds_query(self.table),
        );
        let mut calls: Vec<Calls> = session.fetch_value(&Role::Login, query).await?;
        calls.retain(|calls| self.breaks(calls.kind));
        Ok(calls)
    }
}

/// The schema of `pg_stat_statements` if it can be read, and a finding unless it shows everything.
pub(super) async fn visibility<'a>(
    session: &mut Session,
    source: &'a Source,
) -> Result<(Option<&'a Identifier>, Option<Finding>)> {
    let blind = |cause: &str, remedy: &str| {
        let watch = "The adoption itself watches the statements before it changes the table";
        let cause = format!("a dry run cannot see the consumers' statements: {cause}");
        Some(Severity::Blind.finding(cause, format!("{remedy}. {watch}")))
    };
    let install =
        "Add it to shared_preload_libraries, and run `create extension pg_stat_statements`";
    let Some(schema) = &source.statements_schema else {
        return Ok((None, blind("pg_stat_statements is not installed", install)));
    };
    let query = sql!(
        "select exists (select from {schema}.pg_stat_statements where queryid is null
           and dbid = (select oid from pg_database where datname = current_database()))",
        schema
    );
    let login = session.backend.login.default_role.clone();
    let grant = sql!("Run `grant pg_read_all_stats to {login}`", login).to_string();
    Ok(match session.fetch_value(&Role::Login, query).await {
        Ok(false) => (Some(schema), None),
        Ok(true) => (
            Some(schema),
            blind("those of other roles are hidden", &grant),
        ),
        Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
        Err(error) => (
            None,
            blind(&error.message, "Make pg_stat_statements readable"),
        ),
    })
}
