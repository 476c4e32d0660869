//! The commands that an undo prints. Each names its database and its inbox, so it can be pasted.

use std::time::Duration;

use super::Undo;
use crate::service::{
    format,
    inbox::{Identifier, OnExpiry, Policy},
    inspect::Inbox,
    postgres::ddl::lock_limits::SHORT_LOCK_TIMEOUT,
};

/// The undo as the operator has started it.
pub(super) fn resume(undo: &Undo) -> String {
    let mut command = start(undo, "adopt --undo");
    if undo.lock_timeout != SHORT_LOCK_TIMEOUT {
        command += &format!(" --lock-timeout {}ms", undo.lock_timeout.as_millis());
    }
    if undo.accepts_moves {
        command += " --accept-moves";
    }
    if undo.accepts_differences {
        command += " --accept-differences";
    }
    command
}

pub(super) fn cancel(undo: &Undo) -> String {
    start(undo, "adopt --undo --cancel")
}

/// The adoption with the key and the policy of this inbox, which end with it.
pub(super) fn adopt_again(undo: &Undo, inbox: &Inbox) -> String {
    let policy = inbox.policy();
    let default = Policy::default();

    let mut flags = vec![("key", list(&inbox.key.names()))];
    if let Some(retention) = policy.retention {
        flags.push(("retention", duration(retention)));
    }
    if policy.ahead != default.ahead {
        flags.push(("ahead", policy.ahead.to_string()));
    }
    if policy.removal_delay != default.removal_delay {
        flags.push(("removal-delay", duration(policy.removal_delay)));
    }
    match policy.on_expiry {
        OnExpiry::Drop => {}
        OnExpiry::Keep => flags.push(("on-expiry", "keep".into())),
    }
    if !policy.consumer_roles.is_empty() {
        flags.push(("consumer-roles", list(&policy.consumer_roles)));
    }
    if policy.partition_schema != default.partition_schema {
        flags.push(("partition-schema", policy.partition_schema.0.clone()));
    }
    if let Some(condition) = &policy.keep_while {
        flags.push(("keep-while", condition.clone()));
    }

    let mut command = start(undo, "adopt");
    for (flag, value) in flags {
        command += &format!(" --{flag} {}", format::shell_word(&value));
    }
    command
}

fn start(undo: &Undo, subcommand: &str) -> String {
    let inbox = format::inbox_flag(&undo.name);
    match &undo.context.database.name {
        Some(database) => format!("inboxd --database {database} {subcommand} {inbox}"),
        None => format!("inboxd {subcommand} {inbox}"),
    }
}

fn list(names: &[Identifier]) -> String {
    let names: Vec<&str> = names.iter().map(|name| name.0.as_str()).collect();
    names.join(",")
}

/// A duration in the largest unit that divides it, such as `90d` or `36h`.
fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    for (unit, length) in [("d", 86_400), ("h", 3_600), ("m", 60)] {
        if seconds >= length && seconds.is_multiple_of(length) {
            return format!("{}{unit}", seconds / length);
        }
    }
    format!("{seconds}s")
}
