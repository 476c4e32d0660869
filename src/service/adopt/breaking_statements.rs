//! The statements that work on an ordinary table and fail on an inbox, and the search for them in
//! `pg_stat_statements` and in functions. It changes nothing, and so serves the dry run.
//!
//! A finding names the role and the kind of statement. It never quotes the statement, which may
//! contain the values of a message.

use std::time::Duration;

use serde::Deserialize;
use strum::{IntoStaticStr, VariantArray};

use super::{facts::Source, report::Finding};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Identifier, Parent, PartitionBy, QualifiedName},
    postgres::{Role, Session, Sql, sql, sql_file},
};

/// `pg_stat_statements` remembers a statement long after it was fixed. So a statement counts as
/// being in use only if its number of calls grows within this time.
const SAMPLE_TIME: Duration = Duration::from_secs(3);

/// A cheap pattern that every breaking text matches. It spares most texts the costly patterns.
pub(super) const SUSPECT: &str = concat!(
    r"\m(ctid|[xc]m(in|ax)|copy|table|execute)\M",
    r"|\mconflict\s*(\(|on\M|/\*|--)",
    r"|(^|[^/(])\*($|[^/])|\*/\*",
);

/// Matches the parts of an SQL text that are not code.
pub(super) const COMMENTS_AND_LITERALS: &str = concat!(
    r"--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/",
    r"|\m[eE]'(?:[^'\\]|\\.)*'|'[^']*'",
    r"|\$\$(?:[^$]|\$[^$])*\$\$|\$[a-zA-Z_]\w*\$(?:[^$]|\$[^a-zA-Z_])*\$[a-zA-Z_]\w*\$",
);

/// The watch's row triggers find the last two kinds, and `sql/adopt/breaking_kinds.sql` the others.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, IntoStaticStr, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(super) enum BreakingKind {
    ConflictTarget,
    Upsert,
    Ctid,
    SystemColumn,
    AllColumns,
    ReturningStar,
    KeyUpdate,
    PartitionMove,
}

/// The calls of one kind of statement by one role.
#[derive(PartialEq, Deserialize)]
struct Calls {
    role: Identifier,
    kind: BreakingKind,
    count: i64,
}

/// A function whose text contains a statement that would break.
#[derive(Deserialize)]
struct FunctionUse {
    name: String,
    kind: BreakingKind,
}

/// How much of `pg_stat_statements` the connected role can read.
pub(super) enum Visibility<'a> {
    All {
        schema: &'a Identifier,
    },
    /// The statements of other roles are hidden from `login`.
    OwnOnly {
        schema: &'a Identifier,
        login: Identifier,
    },
    NotInstalled,
    Unreadable {
        error: String,
    },
}

/// The search for statements that would break one table.
pub(super) struct Search<'a> {
    pub(super) table: &'a Parent,
    pub(super) partition_by: PartitionBy,
    /// Whether the operator has chosen to adopt although such statements are in use.
    pub(super) is_overridden: bool,
}

impl BreakingKind {
    pub(super) fn is_insert(self) -> bool {
        matches!(
            self,
            Self::ConflictTarget | Self::Upsert | Self::SystemColumn
        )
    }

    /// Whether every such statement fails on an inbox. A `*` can be harmless, depending on what
    /// reads its columns.
    pub(super) fn is_certain_to_fail(self) -> bool {
        !matches!(self, Self::AllColumns | Self::ReturningStar)
    }

    fn description(self) -> &'static str {
        match self {
            Self::ConflictTarget => "an insert with a conflict target, such as `on conflict (id)`",
            Self::Upsert => "an upsert (`on conflict … do update`)",
            Self::Ctid => "a delete or an update that selects rows by `ctid`",
            Self::SystemColumn => "an insert that returns `xmin`, `xmax`, `cmin` or `cmax`",
            Self::AllColumns => {
                "a statement that relies on the number of columns, such as `insert … select *` or \
                 `copy` without a column list"
            }
            Self::ReturningStar => "a write with `returning *`",
            Self::KeyUpdate => "an update that changes the message key",
            Self::PartitionMove => "an update that moves a row to another partition",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::ConflictTarget => {
                "This statement fails on an inbox. Change it to `on conflict do nothing`, which \
                 works both before and after the adoption"
            }
            Self::Upsert => {
                "This statement fails on an inbox. Insert with `on conflict do nothing` instead, \
                 and update the row if no row was inserted"
            }
            Self::Ctid => {
                "This statement fails on an inbox. If it belongs to a cleanup job, stop that job, \
                 because inboxd removes the expired rows. Otherwise, select the rows by their key"
            }
            Self::SystemColumn => {
                "This statement fails on an inbox. Remove that column from `returning`. With \
                 `on conflict do nothing`, a message is new if the insert returns a row"
            }
            Self::AllColumns => {
                "The new column inbox_day can break this statement. List the columns explicitly"
            }
            Self::ReturningStar => {
                "The result gains the column inbox_day, which breaks prepared statements and code \
                 that scans every column. A consumer can then lose its messages. List the columns \
                 explicitly. If you have not written this clause, a driver such as JDBC has added \
                 it to fetch generated keys: see your recipe in docs/orms.md"
            }
            Self::KeyUpdate | Self::PartitionMove => {
                "This statement fails on an inbox. Delete the row and insert a new one instead"
            }
        }
    }
}

/// The lateral subquery that recognises the breaking statements on one table in `sent.text`.
pub(super) fn breaking_kinds_sql(table: &QualifiedName) -> Sql {
    sql!(
        sql_file!("adopt/breaking_kinds"),
        schema = table.schema,
        table = table.name,
        COMMENTS_AND_LITERALS,
        SUSPECT,
    )
}

impl Search<'_> {
    /// Whether this kind of statement would fail on the inbox.
    pub(super) fn breaks(&self, kind: BreakingKind) -> bool {
        // A UUIDv7 inbox has a real key, and no additional column.
        let is_guarded = self.partition_by == PartitionBy::InboxDay;
        match kind {
            BreakingKind::Ctid | BreakingKind::SystemColumn => true,
            BreakingKind::ConflictTarget
            | BreakingKind::Upsert
            | BreakingKind::KeyUpdate
            | BreakingKind::PartitionMove => is_guarded,
            // An interrupted adoption may have added the column already.
            BreakingKind::AllColumns | BreakingKind::ReturningStar => {
                is_guarded && self.table.day_column().is_none()
            }
        }
    }

    /// The finding for a statement that a role is sending now.
    pub(super) fn in_use_finding(&self, role: &Identifier, kind: BreakingKind) -> Finding {
        let cause = format!("the role {role} sends {}", kind.description());
        self.breaking_finding(cause, kind)
    }

    /// A finding that stops the adoption, or only a warning with `--ignore-statements`.
    fn breaking_finding(&self, cause: String, kind: BreakingKind) -> Finding {
        if self.is_overridden {
            return Finding::warning(cause, kind.remedy());
        }
        let remedy = format!(
            "{}. To adopt the table anyway, add --ignore-statements",
            kind.remedy()
        );
        let mut finding = Finding::change(cause, remedy);
        finding.may_be_harmless = !kind.is_certain_to_fail();
        finding
    }

    /// Finds the functions that contain a breaking statement. The watch would miss one that is
    /// called only when a consumer starts.
    pub(super) async fn find_in_functions(&self, session: &mut Session) -> Result<Vec<Finding>> {
        let query = sql!(
            sql_file!("adopt/breaking_functions"),
            breaking_kinds = breaking_kinds_sql(&self.table.name),
            SUSPECT,
        );
        let functions: Vec<FunctionUse> = session.fetch_value(&Role::Login, query).await?;

        let mut found = Vec::new();
        for FunctionUse { name, kind } in functions {
            if self.breaks(kind) {
                let cause = format!("the function {name} contains {}", kind.description());
                found.push(self.breaking_finding(cause, kind));
            }
        }
        Ok(found)
    }

    /// Finds breaking statements in `pg_stat_statements`. Takes [`SAMPLE_TIME`] if there are any.
    pub(super) async fn find_in_statistics(
        &self,
        session: &mut Session,
        schema: &Identifier,
    ) -> Result<Vec<Finding>> {
        let before = self.read_breaking_calls(session, schema).await?;
        if before.is_empty() {
            return Ok(Vec::new());
        }
        tokio::time::sleep(SAMPLE_TIME).await;
        let after = self.read_breaking_calls(session, schema).await?;

        let mut found = Vec::new();
        for calls in &after {
            // An equal entry has the same count, so no call was made during the sample.
            if before.contains(calls) {
                found.push(used_earlier_warning(&calls.role, calls.kind));
            } else {
                found.push(self.in_use_finding(&calls.role, calls.kind));
            }
        }
        Ok(found)
    }

    /// Reads from `pg_stat_statements` how often each role has sent each kind of statement that
    /// would break. `schema` is the schema of that extension.
    async fn read_breaking_calls(
        &self,
        session: &mut Session,
        schema: &Identifier,
    ) -> Result<Vec<Calls>> {
        // `offset 0` keeps the subquery apart, so that its cheap filter runs before `kinds`.
        // The filter skips `create` and `explain`, which can contain a statement without running
        // it, and the statements that name inboxd's own schema or settings. The text of a nested
        // statement lacks PL/pgSQL's `into`, so its `returning *` is left to the other searches.
        let query = sql!(
            r"select coalesce(json_agg(result), '[]') from (
                select pg_get_userbyid(userid) as role, kind, sum(calls) as count
                from (
                  select userid, calls, query as text,
                    to_json(entry) ->> 'toplevel' = 'false' as is_nested
                  from {schema}.pg_stat_statements as entry
                  where dbid = (select oid from pg_database where datname = current_database())
                    and query ~* {SUSPECT} and query !~* '^\s*(create|explain)\M|\minboxd\.'
                  offset 0
                ) as sent, lateral ({kinds}) as breaking
                where is_nested is not true or kind <> 'returning_star'
                group by 1, 2 order by 1, 2
              ) as result",
            schema,
            kinds = breaking_kinds_sql(&self.table.name),
            SUSPECT,
        );
        let mut calls: Vec<Calls> = session.fetch_value(&Role::Login, query).await?;
        calls.retain(|calls| self.breaks(calls.kind));
        Ok(calls)
    }
}

/// The warning for a statement that `pg_stat_statements` remembers, but that may have been fixed.
fn used_earlier_warning(role: &Identifier, kind: BreakingKind) -> Finding {
    Finding::warning(
        format!(
            "the role {role} has sent {} in the past, but not during this check",
            kind.description()
        ),
        format!(
            "Make sure that no occasional job, such as a nightly one, still sends this statement. \
             {}",
            kind.remedy()
        ),
    )
}

impl<'a> Visibility<'a> {
    /// Tests how much of `pg_stat_statements` is readable. Only an unreachable server is an error.
    /// Any other failure becomes [`Self::Unreadable`], because the watch works without the view.
    pub(super) async fn read(session: &mut Session, source: &'a Source) -> Result<Self> {
        let Some(schema) = &source.statements_schema else {
            return Ok(Self::NotInstalled);
        };

        // The view shows no `queryid` for the statements that the connected role may not read.
        let query = sql!(
            "select exists (select from {schema}.pg_stat_statements where queryid is null
               and dbid = (select oid from pg_database where datname = current_database()))",
            schema
        );
        let has_hidden_statements = session.fetch_value(&Role::Login, query).await;
        match has_hidden_statements {
            Ok(false) => Ok(Self::All { schema }),
            Ok(true) => Ok(Self::OwnOnly {
                schema,
                login: session.backend.login.default_role.clone(),
            }),
            Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
            Err(error) => Ok(Self::Unreadable {
                error: error.message,
            }),
        }
    }

    /// The schema of `pg_stat_statements`. `None` if nothing of it can be read.
    pub(super) fn schema(&self) -> Option<&'a Identifier> {
        match self {
            Self::All { schema } | Self::OwnOnly { schema, .. } => Some(schema),
            Self::NotInstalled | Self::Unreadable { .. } => None,
        }
    }

    /// A sentence about the statements that a dry run cannot see. `None` if it sees all of them.
    pub(super) fn explain_hidden_statements(&self) -> Option<String> {
        let cause = match self {
            Self::All { .. } => return None,
            Self::OwnOnly { login, .. } => {
                let grant = sql!("grant pg_read_all_stats to {login}", login);
                format!("the statements of other roles are hidden until you run `{grant}`")
            }
            Self::NotInstalled => "pg_stat_statements is not installed".into(),
            Self::Unreadable { error } => format!("pg_stat_statements cannot be read: {error}"),
        };
        Some(format!(
            "inboxd cannot check all the statements in advance, because {cause}."
        ))
    }
}
