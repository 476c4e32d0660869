//! Results as text for people. Nothing is decided here.

use std::fmt::Write;

use chrono::{DateTime, TimeDelta, Utc};
use uuid::Builder;

use super::embedded::Embedded;
use crate::{
    config::Config,
    format::{date, rounded, time},
    health::{
        snapshot::{Inbox, Snapshot},
        verdict::{Problem, Status},
    },
    inbox::{Day, Policy},
    maintenance::{Outcome, PlannedStep, Report, acts::RememberedMessage, adopt::AdoptionStep},
};

/// The end of `inboxd init`.
pub(super) fn first_insert(inboxes: &[Policy], now: DateTime<Utc>) -> String {
    let insert = inboxes
        .first()
        .map(|policy| example_insert(policy, now))
        .unwrap_or_default();
    format!(
        "\nTry it in psql. The first time this inserts one row, and none after that:\n\n  {insert}\n\n\
         Keep the inbox ready with `inboxd serve`."
    )
}

/// The start of `inboxd serve --embedded`.
pub(super) fn first_look(postgres: &Embedded, config: &Config, now: DateTime<Utc>) -> String {
    let insert = config
        .inboxes
        .first()
        .map(|policy| example_insert(policy, now))
        .unwrap_or_default();
    format!(
        "\nA private PostgreSQL runs in {}. It stops with this program and keeps its data.\n\n\
         Open it in a second terminal:\n\n  {}\n\n\
         Insert a message. The first time this inserts one row, and none after that:\n\n  {insert}\n\n\
         See the state of the inbox at http://{}\n",
        postgres.folder.display(),
        postgres.psql(),
        config.http.listen
    )
}

/// An insert as consumers do it.
fn example_insert(policy: &Policy, now: DateTime<Utc>) -> String {
    // An inbox that is partitioned by message_id takes only UUIDv7 ids of its time.
    let milliseconds = u64::try_from(now.timestamp_millis()).unwrap_or_default();
    let id = Builder::from_unix_timestamp_millis(milliseconds, &[7; 10]).into_uuid();
    let table = policy.table.to_string();
    let table = table.trim_start_matches("public.");
    format!(
        "insert into {table} (message_id, topic) values ('{id}', 'orders') on conflict do nothing;"
    )
}

/// What is in the way of an adoption, and its steps as SQL with comments.
pub(super) fn adoption(obstacles: &[String], steps: &[AdoptionStep]) -> String {
    if steps.is_empty() {
        return "The table is already an inbox.".into();
    }
    let mut text = String::from(
        "-- To read, not to run: `inboxd adopt` also creates the functions of the guard.\n",
    );
    obstacles
        .iter()
        .for_each(|obstacle| text.push_str(&format!("-- First: {obstacle}\n")));
    for AdoptionStep {
        title,
        effect,
        statements,
        ..
    } in steps
    {
        let _ = writeln!(text, "\n-- {title}\n-- Effect on inserts: {effect}");
        let transaction = if statements.len() > 1 {
            ["begin;\n", "commit;\n"]
        } else {
            [""; 2]
        };
        text.push_str(transaction[0]);
        statements
            .iter()
            .for_each(|statement| text.push_str(&format!("{};\n", statement.trim_end())));
        text.push_str(transaction[1]);
    }
    text
}

pub(super) fn run(report: &Report) -> String {
    let mut text = String::new();
    for step in &report.steps {
        let result = match &step.outcome {
            Outcome::Done => step.step.reason.clone(),
            Outcome::Failed(error) => format!("FAILED: {error}"),
        };
        let _ = writeln!(
            text,
            "{} {}: {result}",
            step.step.action, step.step.partition
        );
    }
    text
}

pub(super) fn status(snapshot: &Snapshot) -> String {
    let mut text: String = snapshot.problems.iter().map(problem).collect();
    if let Some(now) = snapshot.observed_at {
        text.extend(snapshot.inboxes.iter().map(|state| inbox(state, now)));
    }
    if let Some(pause) = &snapshot.paused {
        let _ = writeln!(
            text,
            "Maintenance is paused until {}. End it with `inboxd resume`.",
            time(pause.until)
        );
    }
    text
}

fn problem(problem: &Problem) -> String {
    let weight = problem.severity.to_string().to_uppercase();
    let details = problem
        .detail
        .lines()
        .chain(problem.remedy.iter().flat_map(|remedy| remedy.lines()));
    let details: String = details.map(|line| format!("  {line}\n")).collect();
    // Not indented, so that it can be copied with its line breaks.
    let sql = problem.sql.as_deref().unwrap_or_default();
    format!("{weight} {}\n{details}{sql}\n", problem.title)
}

/// `public.inbox is healthy. It has partitions for the next 3 days, until Fri 25 Dec.`
fn inbox(inbox: &Inbox, now: DateTime<Utc>) -> String {
    let status = match inbox.status {
        Status::Healthy => "is healthy",
        Status::Warning => "has a warning",
        Status::Failing => "is failing",
    };
    let partitions = match inbox.runway_seconds {
        Some(0) => "no partition for today".into(),
        Some(seconds) => {
            let runway = TimeDelta::seconds(seconds);
            let last_day = date(now + runway - TimeDelta::seconds(1));
            format!(
                "partitions for the next {}, until {last_day}",
                rounded(runway)
            )
        }
        None => "partitions without an end".into(),
    };
    format!("{} {status}. It has {partitions}.\n", inbox.name)
}

pub(super) fn plan(steps: &Vec<PlannedStep>) -> String {
    let mut text = String::new();
    let mut day = None;
    for step in steps {
        let at = Day::containing(step.at);
        if day.replace(at) != Some(at) {
            let _ = writeln!(text, "{}", date(step.at));
        }
        let _ = writeln!(
            text,
            "  {} {}: {}",
            step.action, step.partition, step.reason
        );
        if !step.locks.is_empty() {
            let _ = writeln!(
                text,
                "    waits up to 100 ms for a lock on {}",
                step.locks.join(", ")
            );
        }
    }
    if steps.is_empty() {
        "Nothing to do.".into()
    } else {
        text
    }
}

pub(super) fn sql(steps: &Vec<PlannedStep>) -> String {
    let mut text = String::from("-- Stop at the first error: psql -v ON_ERROR_STOP=1\n");
    for step in steps {
        let _ = writeln!(
            text,
            "\n-- {} {}: {}",
            step.action, step.partition, step.reason
        );
        if step.sql.is_empty() {
            text.push_str("-- The guard changes with this: only `inboxd run` can do it.\n");
        } else {
            let _ = write!(text, "{}", step.script);
        }
    }
    text
}

pub(super) fn message(message: &RememberedMessage) -> String {
    let RememberedMessage {
        processed_at,
        topic,
        partition,
    } = message;
    format!(
        "Processed on {}, topic {topic}, in {partition}.",
        time(*processed_at)
    )
}
