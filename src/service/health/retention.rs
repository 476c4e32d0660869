//! The warnings about a stored policy that may remove more than the operator expects, and about one
//! that is unknown.

use std::iter::zip;

use chrono::{DateTime, TimeDelta, Utc};
use serde_json::json;

use super::{Problem, ProblemKind};
use crate::service::{
    format,
    inbox::{Day, Inbox, Partition, Policy, Safeguards, Scope, Settings},
    run::{Observation, command::Command},
};

/// For this long after a change of the policy, replicas with the old settings may still be running.
const TIME_FOR_DEPLOYMENT: TimeDelta = TimeDelta::minutes(5);

/// `applied` has the settings that this process has stored in the inbox's policy, if any.
pub(super) fn problems(
    inbox: &Inbox,
    applied: Option<&Settings>,
    observation: &Observation,
    inboxd: &Command,
) -> Vec<Problem> {
    let now = observation.now;
    let stricter = stricter_configuration_problem(inbox, inboxd);
    let ignored = ignored_variables_problem(inbox, &observation.scope, inboxd);
    let mismatch = match (stricter, ignored) {
        // A variable with another `keep_while` causes both, because it may keep more or less.
        (Some(stricter), Some(ignored)) => Some(ignored.detail(stricter.detail)),
        (stricter, ignored) => stricter.or(ignored),
    };
    let problems = [
        unknown_retention_problem(inbox, inboxd),
        mismatch.or_else(|| laxer_configuration_problem(inbox, applied?, now, inboxd)),
        loosened_policy_problem(inbox, observation, inboxd),
    ];
    problems.into_iter().flatten().collect()
}

/// Warns if no retention is stored. An unreadable policy is reported as a defect instead.
fn unknown_retention_problem(inbox: &Inbox, inboxd: &Command) -> Option<Problem> {
    if inbox.policy().retention.is_some() || inbox.parent.has_unreadable_policy() {
        return None;
    }

    let example = inboxd
        .with("policy")
        .with_inbox(inbox.name())
        .with("--retention 30d --on-expiry drop");
    let problem = Problem::warning(
        ProblemKind::UnknownRetention,
        "the retention period is unknown",
    )
    .detail("No retention policy is stored with the table, so inboxd removes no partitions.")
    .remedy(format!(
        "Once a retention period is stored, runs remove the expired partitions. Store the period \
         that you need, for example with {example}."
    ));
    Some(problem)
}

/// Warns if the configuration of this process keeps more than the stored policy does.
fn stricter_configuration_problem(inbox: &Inbox, inboxd: &Command) -> Option<Problem> {
    let more = inbox.configured.beyond(inbox.policy());
    if more.is_empty() {
        return None;
    }

    let summary = "the stored policy keeps less data than the configuration";
    let mut problem = Problem::warning(ProblemKind::PolicyMismatch, summary);
    let stored = Safeguards::of_policy(inbox.policy());
    for ((name, configured), (_, stored)) in zip(arguments(&more), arguments(&stored)) {
        if let Some(configured) = configured {
            let configured = format::shell_word(&configured);
            let stored = stored.map_or("not set".into(), |value| format::shell_word(&value));
            problem = problem.detail(format!(
                "The setting {name} is {stored} in the database, and {configured} in the \
                 configuration."
            ));
        }
    }
    let consequence = match more.keep_while {
        Some(_) => {
            "inboxd cannot tell which condition keeps more rows. This inboxd process therefore \
             removes no partitions until the two keep_while conditions are the same."
        }
        None => {
            "This inboxd process removes a partition only if both the stored policy and the \
             configuration allow it."
        }
    };
    Some(problem.detail(consequence).remedy(format!(
        "If the configuration is correct, for example because the database was restored from a \
         backup, run {}. If the stored policy is correct, change the configuration file or the \
         environment variable, and restart inboxd.",
        policy_command(inbox, &more, inboxd)
    )))
}

/// Warns if the variables for all inboxes are not stored, because this one would keep less.
fn ignored_variables_problem(inbox: &Inbox, scope: &Scope, inboxd: &Command) -> Option<Problem> {
    let wanted = scope.wanted_for(inbox.name());
    let allowed = scope.settings_for(inbox.name()).apply_to(inbox.policy());
    let ignored = laxer_values(&wanted, &allowed)?;
    let kept = Safeguards::of_policy(&allowed).beyond(&wanted.apply_to(&allowed));

    let summary = "an environment variable is ignored, because the inbox would keep less data";
    let problem = Problem::warning(ProblemKind::PolicyMismatch, summary)
        .detail(format!(
            "A variable for all inboxes never makes one of several keep less, so inboxd does not \
             store this change: {}.",
            wanted.pending_change(&allowed)?
        ))
        .remedy(format!(
            "If the stored policy is correct, give the inbox {} in the configuration file, and \
             restart inboxd. If this inbox should keep less, run {}.",
            describe_section(inbox, &kept, inboxd),
            policy_command(inbox, &ignored, inboxd)
        ));
    Some(problem)
}

/// Warns if the next start of this process would overwrite the policy with one that keeps less.
fn laxer_configuration_problem(
    inbox: &Inbox,
    applied: &Settings,
    now: DateTime<Utc>,
    inboxd: &Command,
) -> Option<Problem> {
    let configured = laxer_values(applied, inbox.policy())?;
    let is_recent = |at: DateTime<Utc>| (now - at).abs() < TIME_FOR_DEPLOYMENT;
    if inbox.stored.changed_at.is_some_and(is_recent) {
        return None;
    }

    let summary = "a restart would make the stored policy keep less data";
    let problem = Problem::warning(ProblemKind::PolicyMismatch, summary)
        .detail(format!(
            "At its next start, this service will store the settings of its configuration: {}.",
            applied.pending_change(inbox.policy())?
        ))
        .remedy(format!(
            "If the stored policy is correct, change or remove these settings in the configuration \
             file or the environment variables, and then restart inboxd. If the configuration is \
             correct, store its values with {}.",
            policy_command(inbox, &configured, inboxd)
        ));
    Some(problem)
}

/// The values of the settings that keep less than the policy does. `None` if there are none.
fn laxer_values(settings: &Settings, policy: &Policy) -> Option<Safeguards> {
    let at_risk = Safeguards::of_policy(policy).beyond(&settings.apply_to(policy));
    // An empty `keep_while` removes the stored condition.
    (!at_risk.is_empty()).then(|| Safeguards {
        retention: at_risk.retention.and(settings.retention),
        removal_delay: at_risk.removal_delay.and(settings.removal_delay),
        keep_while: at_risk.keep_while.and(settings.keep_while.clone()),
        on_expiry: at_risk.on_expiry.and(settings.on_expiry),
    })
}

/// Warns that a change of the policy lets more data go, until a partition that it affects is gone.
fn loosened_policy_problem(
    inbox: &Inbox,
    observation: &Observation,
    inboxd: &Command,
) -> Option<Problem> {
    let former = inbox.safeguards_given_up();
    if former.is_empty() {
        return None;
    }

    let (changes, losses): (Vec<_>, Vec<_>) = describe_changes(&former, inbox.policy()).unzip();
    let mut problem = Problem::warning(ProblemKind::ShortenedRetention, changes.join(", and "));
    for line in losses
        .into_iter()
        .chain(describe_first_removal(inbox, observation))
    {
        problem = problem.detail(line);
    }
    Some(problem.remedy(format!(
        "If the change was a mistake, run {}, and correct any configuration that has the new \
         value. Otherwise no action is needed: this warning ends when the first affected partition \
         is removed, or when you run {}.",
        policy_command(inbox, &former, inboxd),
        inboxd.with("acknowledge --policy").with_inbox(inbox.name())
    )))
}

/// Describes each setting that has lost its `former` value: the change, and what it loses.
fn describe_changes(
    former: &Safeguards,
    policy: &Policy,
) -> impl Iterator<Item = (String, String)> {
    let retention = former.retention.zip(policy.retention).map(|(old, new)| {
        let [old_text, new_text, less] = [old, new, old - new].map(format::duration);
        (
            format!("the retention period was shortened from {old_text} to {new_text}"),
            format!(
                "Messages are removed {less} earlier than before. A message that is redelivered \
                 after its removal is processed again."
            ),
        )
    });
    let keep_while = former.keep_while.as_ref().map(|old| {
        let verb = match policy.keep_while {
            Some(_) => "changed",
            None => "removed",
        };
        (
            format!("keep_while was {verb}"),
            format!(
                "Expired rows that were kept only because of the previous keep_while condition \
                 ({old}) will now be removed."
            ),
        )
    });
    let on_expiry = former.on_expiry.map(|_| {
        (
            "on_expiry was changed from keep to drop".to_owned(),
            "Expired partitions will now be dropped instead of being kept as ordinary tables."
                .to_owned(),
        )
    });
    [retention, keep_while, on_expiry].into_iter().flatten()
}

/// Says which affected messages go first, and when. `None` if no removal is scheduled.
fn describe_first_removal(inbox: &Inbox, observation: &Observation) -> Option<String> {
    let now = observation.now;
    let timetable = observation.timetable(inbox);
    let rules = inbox.removal_rules();
    let former_retention = inbox.safeguards_given_up().retention;
    // A second change does not restart the delay of what the first one has made expire.
    let is_affected = |partition: &&Partition| {
        let former_expiry = partition.retained_from.zip(former_retention);
        rules.is_restarted(partition)
            || former_expiry.is_some_and(|(from, period)| now < from + period)
    };

    let mut removals = Vec::new();
    for partition in inbox.attached().filter(is_affected) {
        if let Some(at) = timetable.removal_date(partition) {
            removals.push((at, partition.range));
        }
    }
    let first_at = removals.iter().map(|(at, _)| *at).min()?;
    removals.retain(|(at, _)| *at == first_at);

    let last_day = Day::containing(removals.last()?.1.to.instant()?).plus(-1);
    let period = match removals.first()?.1.from.instant().map(Day::containing) {
        Some(first_day) if first_day == last_day => format!("of {last_day}"),
        Some(first_day) => format!("of {first_day} to {last_day}"),
        // An adopted table has no first day.
        None => format!("up to {last_day}, including all rows of the adopted table,"),
    };
    Some(format!(
        "The messages {period} are the first to be removed, at {} or later.",
        format::time(first_at, now)
    ))
}

/// Describes the section of the configuration file that gives only this inbox these values.
fn describe_section(inbox: &Inbox, values: &Safeguards, inboxd: &Command) -> String {
    let header = match &inboxd.database {
        Some(name) => format!("databases.{name}.inbox"),
        None => "inbox".into(),
    };
    // TOML reads a string that is quoted as in JSON.
    let mut lines = vec![format!("`table = {}`", json!(inbox.name()))];
    for (name, value) in arguments(values) {
        lines.extend(value.map(|value| format!("`{name} = {}`", json!(value))));
    }
    format!("a section `[[{header}]]` with {}", lines.join(" and "))
}

/// Returns the `inboxd policy` command that stores these values.
fn policy_command(inbox: &Inbox, values: &Safeguards, inboxd: &Command) -> Command {
    let mut command = inboxd.with("policy").with_inbox(inbox.name());
    for (name, value) in arguments(values) {
        if let Some(value) = value {
            command = command.with_option(&name.replace('_', "-"), &value);
        }
    }
    command
}

/// The name of each setting, and its value as a flag takes it.
fn arguments(values: &Safeguards) -> [(&'static str, Option<String>); 4] {
    let duration = |value: Option<_>| value.map(format::duration_argument);
    [
        ("retention", duration(values.retention)),
        ("removal_delay", duration(values.removal_delay)),
        ("keep_while", values.keep_while.clone()),
        ("on_expiry", values.on_expiry.map(|value| value.to_string())),
    ]
}
