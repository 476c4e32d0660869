//! The command that adopts a table again, after an undo or `inboxd unmanage` has deleted its
//! policy.

use super::choose_key::has_generated_id;
use crate::service::{
    format,
    inbox::{Identifier, Inbox, Policy, SavedRows},
    postgres::Database,
    run::command::Command,
};

/// Returns the command that restores this inbox with its key and its policy.
pub(crate) fn adopt_again(database: &Database, inbox: &Inbox) -> Command {
    let mut flags = vec![("key", comma_separated(&inbox.key.names()))];
    flags.extend(policy_flags(inbox.policy()));
    // Saved rows outlast an undo and keep their names, so inboxd may have to choose a new schema.
    if SavedRows::of_inbox(&inbox.parent).next().is_some() {
        let ours = Policy::default().partition_schema.0;
        flags.retain(|(flag, value)| *flag != "partition-schema" || !value.starts_with(&ours));
    }

    let mut command = Command::for_database(database)
        .with("adopt")
        .with_inbox(inbox.name());
    for (flag, value) in flags {
        command = command.with_option(flag, &value);
    }
    if has_accepted_keys(inbox) {
        command = command.with("--accept-differences");
    }
    command
}

/// Whether the inbox has a further unique key that an adoption keeps only on request.
fn has_accepted_keys(inbox: &Inbox) -> bool {
    let table = &inbox.parent;
    table
        .attached()
        .flat_map(|partition| inbox.key.other_indexes(partition))
        .any(|index| !has_generated_id(index, table))
}

/// The names and the values of the flags that restore a policy. The retention period, the removal
/// delay and `on_expiry` are included even if they are defaults, because a variable could otherwise
/// replace them with values that keep less.
pub(super) fn policy_flags(policy: &Policy) -> Vec<(&'static str, String)> {
    let default = Policy::default();

    let mut flags = Vec::new();
    if let Some(retention) = policy.retention {
        flags.push(("retention", format::duration_argument(retention)));
    }
    if policy.ahead != default.ahead {
        flags.push(("ahead", policy.ahead.to_string()));
    }
    let delay = format::duration_argument(policy.removal_delay);
    flags.push(("removal-delay", delay));
    flags.push(("on-expiry", policy.on_expiry.to_string()));
    if !policy.consumer_roles.is_empty() {
        flags.push(("consumer-roles", comma_separated(&policy.consumer_roles)));
    }
    if policy.partition_schema != default.partition_schema {
        flags.push(("partition-schema", policy.partition_schema.0.clone()));
    }
    if let Some(condition) = &policy.keep_while {
        flags.push(("keep-while", condition.clone()));
    }
    flags
}

fn comma_separated(names: &[Identifier]) -> String {
    let names: Vec<&str> = names.iter().map(|name| name.0.as_str()).collect();
    names.join(",")
}
