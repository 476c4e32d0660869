//! The command that adopts a table again, after an undo or `inboxd unmanage` has deleted its
//! policy.

use std::iter::zip;

use super::choose_key::has_generated_id;
use crate::service::{
    inbox::{Inbox, Policy, SavedRows},
    postgres::Database,
    run::command::Command,
};

/// Returns the command that restores this inbox with its key and its policy.
pub(crate) fn adopt_again(database: &Database, inbox: &Inbox) -> Command {
    let key: Vec<String> = inbox.key.names().into_iter().map(|name| name.0).collect();
    let mut flags = vec![("key".into(), key.join(","))];
    flags.extend(policy_flags(inbox.policy()));
    // Saved rows outlast an undo and keep their names, so inboxd may have to choose a new schema.
    if SavedRows::of_inbox(&inbox.parent).next().is_some() {
        let ours = Policy::default().partition_schema.0;
        flags.retain(|(flag, value)| flag != "partition-schema" || !value.starts_with(&ours));
    }

    let mut command = Command::for_database(database)
        .with("adopt")
        .with_inbox(inbox.name());
    for (flag, value) in flags {
        command = command.with_option(&flag, &value);
    }
    if has_accepted_keys(inbox) {
        command = command.with("--accept-differences");
    }
    command
}

/// Whether the inbox has a further unique key whose loss an adoption must be told to accept.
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
pub(super) fn policy_flags(policy: &Policy) -> Vec<(String, String)> {
    let mut flags = Vec::new();
    for (setting, default) in zip(policy.settings(), Policy::default().settings()) {
        let is_safeguard = matches!(setting.name, "retention" | "removal_delay" | "on_expiry");
        if is_safeguard || setting.argument != default.argument {
            flags.extend(
                setting
                    .argument
                    .map(|value| (setting.name.replace('_', "-"), value)),
            );
        }
    }
    flags
}
