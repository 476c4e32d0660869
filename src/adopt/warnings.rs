//! The warnings before an adoption. docs/differences.md has the whole list.

use super::{
    choose_key::{candidates, is_filled_by_database},
    facts::Source,
    switch::Switch,
};
use crate::{
    format,
    inbox::{OnExpiry, PartitionBy},
    inspect::{Inbox, Parent},
    postgres::{Role, Session, sql},
};

/// The warnings about statements, each with the pattern that finds one in `pg_stat_statements`.
const STATEMENTS: [(&str, &str); 3] = [
    (
        "A conflict target fails, as in `on conflict (id)`, and so does an upsert. \
         Deploy `on conflict do nothing` first. It works before and after the adoption.",
        r"^\s*(insert|with).*on\s+conflict\s*(\(|on\s+constraint)",
    ),
    (
        "Stop your cleanup job. One that deletes by `ctid` will fail.",
        r"\mdelete\M.*\mctid\M|\mctid\M.*\mdelete\M",
    ),
    (
        "A prepared `select *` or `returning *` fails until it is prepared again, as after any \
         added column.",
        r"(select|returning)\s+(\S+\.)?\*",
    ),
];

/// How long an ordinary table can be given back. An interrupted adoption keeps its first date.
pub(super) fn of_old_table(switch: &Switch) -> Option<String> {
    let last_day = switch.old_day();
    let future = if last_day < switch.today {
        "takes no more rows. This adoption was begun too long ago, and cannot be undone once it \
         is complete"
            .into()
    } else {
        format!(
            "takes new rows until the end of {} (UTC). Until then, --undo gives it back",
            format::date(last_day.start())
        )
    };
    (switch.is_guarded() && !switch.source.is_partitioned)
        .then(|| format!("The old table becomes one partition, and {future}."))
}

pub(super) async fn collect(session: &mut Session, inbox: &Inbox, source: &Source) -> Vec<String> {
    let mut warnings = vec![expiry(inbox, "The old table")];
    if inbox.partition_by == PartitionBy::InboxDay {
        warnings.push(
            "The new days need disk space beside the old table. If that holds one retention, \
             expect twice its size until it has expired."
                .into(),
        );
        for (warning, pattern) in STATEMENTS {
            let seen = find_statement(session, &inbox.parent, source, pattern).await;
            let seen = seen.map(|statement| format!(" FOUND in pg_stat_statements: {statement}"));
            warnings.push(format!("{warning}{}", seen.unwrap_or_default()));
        }
        warnings.push(
            "Leave the new column inbox_day out of your models, inserts and migrations: \
             see docs/orms.md."
                .into(),
        );
    }
    if let (PartitionBy::MessageId, Some(id)) = (inbox.partition_by, &inbox.parent.range_column) {
        warnings.push(format!(
            "It is partitioned by the time in {id}, which must be a UUIDv7."
        ));
    }
    warnings.push("A duplicate still raises 23505, but names another constraint.".into());
    warnings.push(format!(
        "`pg_dump -n` needs the schemas {} and inboxd too.",
        inbox.policy().partition_schema
    ));
    warnings.extend(of_structure(inbox, source));
    warnings.extend(of_usage(inbox, source));
    warnings
}

pub(super) fn expiry(inbox: &Inbox, table: &str) -> String {
    let removed = match inbox.policy().on_expiry {
        OnExpiry::Drop => "dropped",
        OnExpiry::Keep => "detached",
    };
    match inbox.policy().retention.map(format::duration) {
        None => "The retention is unknown, so nothing will expire. Add --retention.".into(),
        Some(retention) => format!(
            "Messages expire after {retention} (--retention). {table} is {removed} with all its \
             rows {retention} after it has taken its last one."
        ),
    }
}

/// The warnings about the table's keys and partitions.
fn of_structure(inbox: &Inbox, source: &Source) -> Vec<String> {
    let mut warnings = Vec::new();
    for index in candidates(source) {
        if !inbox.key.is_within(&index.columns) {
            warnings.push(format!(
                "The unique key {} will hold within a day only.",
                index.name.name
            ));
        } else if is_filled_by_database(&index, &inbox.parent) {
            warnings.push(
                "The key has a default. Only inserts that give its value are deduplicated.".into(),
            );
        }
    }
    if source.is_partitioned {
        warnings.push(
            "Stop whatever creates and drops its partitions. This adoption cannot be undone."
                .into(),
        );
    }
    for time in &source.time_columns {
        if !inbox.key.names().contains(time) {
            warnings.push(format!(
                "{time} is not part of the key: a row that differs only in it will be a duplicate."
            ));
        }
    }
    if source.is_partitioned && source.has_partman {
        warnings.push(
            "Delete its row in pg_partman's part_config first, or run_maintenance() will fail."
                .into(),
        );
    }
    warnings
}

/// The warnings about the applications, publications and foreign keys that use the table.
fn of_usage(inbox: &Inbox, source: &Source) -> Vec<String> {
    let mut warnings = Vec::new();
    if source.updated_rows > 0 && inbox.policy().keep_while.is_none() {
        warnings.push(
            "Its rows are updated. If it holds unfinished work, set keep_while so that this does \
             not expire, as in --keep-while \"done_at is null\"."
                .into(),
        );
    }
    if source.is_rails {
        warnings.push(
            "This is a Rails database. `insert(row).any?` will always be false, so every message \
             would be skipped. Set `self.primary_key` and \
             `self.ignored_columns = [\"inbox_day\"]`, and use `create!` with a rescue of \
             `RecordNotUnique`: see docs/orms.md."
                .into(),
        );
    }
    for (name, risk) in inbox.risky_publications() {
        warnings.push(format!(
            "The publication {name} will not suit a subscriber. {risk}."
        ));
    }
    if !source.publications.is_empty() {
        warnings.push("A publication that names the table stays with the old one.".into());
    }
    if !inbox.parent.related_tables.is_empty() {
        warnings.push(format!(
            "Because of a foreign key, creating or removing a day locks {} for up to 100 ms.",
            format::list(&inbox.parent.related_tables)
        ));
    }
    warnings
}

/// The most frequent statement that names the table and matches. `None` also if that is unknown.
async fn find_statement(
    session: &mut Session,
    table: &Parent,
    source: &Source,
    pattern: &str,
) -> Option<String> {
    let query = sql!(
        r"select left(regexp_replace(query, '\s+', ' ', 'g'), 300) from {schema}.pg_stat_statements
          where dbid = (select oid from pg_database where datname = current_database())
            and query ~* ('\m' || regexp_replace({table}, '\W', '.', 'g') || '\M')
            and query ~* {pattern} and query !~ 'inboxd|pg_class'
          order by calls desc limit 1",
        schema = source.statements_schema.as_ref()?,
        table = table.name.name,
        pattern,
    );
    session.fetch_value(&Role::Login, query).await.ok()?
}
