//! Formats the results of commands as human-readable text.

use std::{fmt::Write, io::Write as _, net::SocketAddr};

use chrono::{DateTime, TimeDelta, Utc};
use tabwriter::TabWriter;

use super::embedded::Embedded;
use crate::clock;
use crate::service::{
    commands::{init::Setup, policy::InboxPolicy, preview::PlannedStep},
    format::{self, date, list, rounded, time},
    health::{InboxView, Problem, Snapshot, Status},
    inbox::{Day, QualifiedName},
    inspect,
    postgres::{
        Event, RunRecord, StepRecord, ddl::default_table::example_insert, messages::Message,
        store::runs::StepOutcome,
    },
};

const KEPT: &str = "is kept: it has expired, but a row matches keep_while";

/// The hint that `inboxd init` prints at its end, with an insert statement to try.
pub(super) fn first_insert(inbox: &QualifiedName) -> String {
    format!(
        "\nTry it in psql. The first time this inserts one row, and none after that:\n\n  {}\n\n\
         Keep the inbox ready with `inboxd serve`.",
        example_insert(inbox, Day::containing(clock::now()))
    )
}

/// The instructions that `inboxd serve --embedded` prints at startup.
pub(super) fn first_look(postgres: &Embedded, inbox: &QualifiedName, listen: SocketAddr) -> String {
    format!(
        "\nA private PostgreSQL runs in {}. It stops with this program and keeps its data.\n\n\
         Open it in a second terminal:\n\n  {}\n\n\
         Insert a message. The first time this inserts one row, and none after that:\n\n  {}\n\n\
         See the state of the inbox at http://{listen}\n",
        postgres.folder.display(),
        postgres.psql(),
        example_insert(inbox, Day::containing(clock::now())),
    )
}

/// The SQL script that `inboxd init --dry-run` prints.
pub(super) fn setups(setups: &[Setup]) -> String {
    let mut text = comment("After this, `inboxd run` creates the schema inboxd and the next days.");
    for setup in setups {
        text += &comment(&format!("\n{}", setup.inbox.name()));
        if let Some(change) = &setup.policy_change {
            text += &comment(&format!("The run then changes its policy: {change}."));
        }
        for (name, risk) in inspect::risky_publications(&setup.inbox) {
            text += &comment(&format!(
                "WARNING: a subscriber cannot follow the publication {name}. {risk}."
            ));
        }
        text.extend(setup.scripts.iter().map(ToString::to_string));
    }
    text
}

/// Comments out every line of a text, so that a line break in a table name cannot inject SQL.
fn comment(text: &str) -> String {
    text.split(['\n', '\r'])
        .map(|line| format!("-- {line}\n"))
        .collect()
}

pub(super) fn run(run: &RunRecord, snapshot: &Snapshot) -> String {
    let lines = run
        .steps
        .iter()
        .map(|StepRecord { step, outcome, .. }| match outcome {
            StepOutcome::Done => format!("{step}: {}\n", step.reason),
            StepOutcome::Failed(error) => format!("{step}: FAILED: {error}\n"),
            StepOutcome::Kept(_) => format!("{} {KEPT}\n", step.table()),
        });
    let now = snapshot.observed_at.unwrap_or_default();
    let inboxes = snapshot.inboxes.iter().map(|view| inbox(view, now));
    String::from_iter(lines) + &verdict(snapshot, &String::from_iter(inboxes))
}

pub(super) fn status(snapshot: &Snapshot) -> String {
    let row = |inbox: &InboxView| {
        let runway = match inbox.runway_seconds {
            None => "-".into(),
            Some(0) => "none".into(),
            Some(seconds) => rounded(TimeDelta::seconds(seconds)),
        };
        let holds = Vec::from_iter(inbox.holds.keys());
        let cells = [
            inbox.name.to_string(),
            inbox.status.to_string(),
            inbox.key.join(", "),
            inbox.retention(),
            inbox.bytes.map_or("unknown".into(), format::bytes),
            runway,
            if holds.is_empty() {
                "-".into()
            } else {
                list(&holds)
            },
        ];
        cells.join("\t") + "\n"
    };
    let mut table = TabWriter::new(Vec::new());
    if !snapshot.inboxes.is_empty() {
        let rows = String::from_iter(snapshot.inboxes.iter().map(row));
        let _ = write!(
            table,
            "INBOX\tSTATUS\tKEY\tRETENTION\tSIZE\tRUNWAY\tHOLDS\n{rows}"
        );
    }
    verdict(
        snapshot,
        &String::from_utf8_lossy(&table.into_inner().unwrap_or_default()),
    )
}

pub(super) fn policies(policies: &[InboxPolicy]) -> String {
    let sections: Vec<String> = policies.iter().map(policy).collect();
    sections.join("\n")
}

fn policy(shown: &InboxPolicy) -> String {
    let policy = &shown.policy;
    let retention = policy.retention.map_or("unknown".into(), format::duration);
    let roles = if policy.consumer_roles.is_empty() {
        "-".into()
    } else {
        let names: Vec<String> = policy
            .consumer_roles
            .iter()
            .map(ToString::to_string)
            .collect();
        names.join(", ")
    };
    let rows = [
        ("retention", retention),
        ("ahead", format::count(policy.ahead, "day")),
        ("removal_delay", format::duration(policy.removal_delay)),
        ("on_expiry", policy.on_expiry.to_string()),
        ("consumer_roles", roles),
        (
            "keep_while",
            policy.keep_while.clone().unwrap_or("-".into()),
        ),
        ("partition_by", shown.partition_by.to_string()),
        ("partition_schema", policy.partition_schema.to_string()),
    ];

    let mut text = match &shown.change {
        Some(change) => format!("{}: {change}\n", shown.inbox),
        None => format!("{}\n", shown.inbox),
    };
    for (name, value) in rows {
        text += &format!("  {name:18}{value}\n");
    }
    if let Some(change) = &shown.pending_change {
        text += &format!(
            "WARNING The configuration file or a variable will override this policy: {change}.\n  \
             That happens at the next `inboxd run` or start of `inboxd serve`, unless you correct \
             the setting there.\n"
        );
    }
    text
}

pub(super) fn history(events: &[Event]) -> String {
    let mut text = String::new();
    for event in events.iter().rev() {
        let (at, level) = (format::timestamp(event.at), event.level);
        let by = String::from_iter(event.attribution().map(|by| format!(" ({by})")));
        let _ = writeln!(text, "{at}  {level:7}  {}{by}", event.description);
        for line in event.detail.iter().flat_map(|detail| detail.lines()) {
            let _ = writeln!(text, "    {line}");
        }
    }
    if events.is_empty() {
        "No events.".into()
    } else {
        // Keys and reasons are untrusted, so remove terminal escape codes and other controls.
        text.replace(
            |character: char| character.is_control() && character != '\n',
            " ",
        )
    }
}

/// Formats a health report: the problems, then `inboxes`, then advice and other notes.
fn verdict(snapshot: &Snapshot, inboxes: &str) -> String {
    let mut text = String::from_iter(snapshot.problems.iter().map(problem)) + inboxes;
    for advice in &snapshot.advice {
        let _ = writeln!(text, "Advice: {}", advice.text);
    }
    if !snapshot.untested.is_empty() {
        let names = list(&snapshot.untested);
        let _ = writeln!(
            text,
            "No test insert was sent to {names}. To send one, connect as the owner."
        );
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
    let severity = problem.severity.to_string().to_uppercase();
    let details = String::from_iter(
        problem
            .explanation()
            .lines()
            .map(|line| format!("  {line}\n")),
    );
    format!("{severity} {}\n{details}\n", problem.title)
}

fn inbox(inbox: &InboxView, now: DateTime<Utc>) -> String {
    let status = match inbox.status {
        Status::Healthy => "is healthy",
        Status::Warning => "has a warning",
        Status::Failing => "is failing",
    };
    let partitions = match inbox.runway_seconds {
        Some(0) => "run out of days".into(),
        Some(seconds) => {
            let runway = TimeDelta::seconds(seconds);
            let last_day = date(now + runway - TimeDelta::seconds(1));
            format!(
                "partitions for the next {}, until {last_day}",
                rounded(runway)
            )
        }
        None => return format!("{} {status}.\n", inbox.name),
    };
    format!("{} {status}. It has {partitions}.\n", inbox.name)
}

pub(super) fn plan(steps: &[PlannedStep]) -> String {
    let mut text = String::new();
    for day in steps.chunk_by(|a, b| Day::containing(a.at) == Day::containing(b.at)) {
        let _ = writeln!(text, "{}", date(day[0].at));
        for PlannedStep {
            step,
            locks,
            is_kept,
            ..
        } in day
        {
            if *is_kept {
                let _ = writeln!(text, "  {} {KEPT}", step.table());
                continue;
            }
            let _ = writeln!(text, "  {step}: {}", step.reason);
            if !locks.is_empty() {
                let _ = writeln!(text, "    waits up to 100 ms for a lock on {}", list(locks));
            }
        }
    }
    if steps.is_empty() {
        "Nothing to do.".into()
    } else {
        text
    }
}

pub(super) fn message(message: &Message) -> String {
    let fields = message
        .row
        .iter()
        .map(|(column, value)| format!("  {column}: {value}\n"));
    format!(
        "{} has the message, in {}.\n{}",
        message.inbox,
        message.partition,
        String::from_iter(fields)
    )
}
