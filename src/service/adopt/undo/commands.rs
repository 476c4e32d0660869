//! The commands that an undo prints. Each names its database and its inbox, so it can be pasted.

use super::Undo;
use crate::service::{
    adopt::choose_key::has_generated_id,
    format,
    inbox::{Identifier, Inbox, OnExpiry, Policy},
    postgres::ddl::lock_limits::SHORT_LOCK_TIMEOUT,
    run::command::Command,
};

/// The command that resumes the undo, with the flags that the operator has given.
pub(super) fn resume(undo: &Undo) -> Command {
    let mut command = command_for_inbox(undo, "adopt --undo");
    if undo.lock_timeout != SHORT_LOCK_TIMEOUT {
        let milliseconds = undo.lock_timeout.as_millis();
        command = command.with(format!("--lock-timeout {milliseconds}ms"));
    }
    if undo.accepts_moves {
        command = command.with("--accept-moves");
    }
    if undo.accepts_differences {
        command = command.with("--accept-differences");
    }
    command
}

pub(super) fn cancel(undo: &Undo) -> Command {
    command_for_inbox(undo, "adopt --undo --cancel")
}

/// The command that adopts the table again. It spells out the key and the policy, because the undo
/// deletes them.
pub(super) fn adopt_again(undo: &Undo, inbox: &Inbox) -> Command {
    let mut flags = vec![("key", comma_separated(&inbox.key.names()))];
    flags.extend(policy_flags(inbox.policy()));

    let mut command = command_for_inbox(undo, "adopt");
    for (flag, value) in flags {
        command = command.with(format!("--{flag} {}", format::shell_word(&value)));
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

/// The names and the values of the flags that restore a policy. Defaults are left out, except for
/// the retention, which the adoption of a table with rows requires.
fn policy_flags(policy: &Policy) -> Vec<(&'static str, String)> {
    let default = Policy::default();

    let mut flags = Vec::new();
    if let Some(retention) = policy.retention {
        flags.push(("retention", format::duration_argument(retention)));
    }
    if policy.ahead != default.ahead {
        flags.push(("ahead", policy.ahead.to_string()));
    }
    if policy.removal_delay != default.removal_delay {
        flags.push((
            "removal-delay",
            format::duration_argument(policy.removal_delay),
        ));
    }
    match policy.on_expiry {
        OnExpiry::Drop => {}
        OnExpiry::Keep => flags.push(("on-expiry", "keep".into())),
    }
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

fn command_for_inbox(undo: &Undo, subcommand: &str) -> Command {
    Command::for_database(&undo.context.database)
        .with(subcommand)
        .with_inbox(&undo.name)
}

fn comma_separated(names: &[Identifier]) -> String {
    let names: Vec<&str> = names.iter().map(|name| name.0.as_str()).collect();
    names.join(",")
}
