//! Changes the policy of an existing inbox. [`change`] is the only function that does.
//!
//! Reading an inbox never changes its policy. A new inbox gets its first policy in the transaction
//! that creates it, so that it never exists with a retention that nobody has asked for.

use chrono::{DateTime, Utc};

use super::{
    Audit, Event, EventKind, Session, catalog,
    ddl::{comments, keep_while},
    store::{self, inboxes, partitions},
};
use crate::service::{
    error::{Error, Result},
    format,
    inbox::{Inbox, QualifiedName, Settings},
};

/// Stores the settings in the inbox's policy, in one transaction that blocks no insert. It also
/// grants access to new consumer roles, compiles `keep_while`, and writes the history.
///
/// Returns a description of the change, or `None` if the policy had these values already. Settings
/// that are fixed for an existing inbox are ignored: see [`check_fixed_settings`].
///
/// # Errors
/// Fails and changes nothing if the stored policy cannot be read, a role does not exist, the
/// condition of `keep_while` is invalid, or somebody else has changed the policy meanwhile.
pub(crate) async fn change(
    session: &mut Session,
    inbox: &Inbox,
    settings: &Settings,
    audit: &Audit,
) -> Result<Option<String>> {
    if inbox.parent.has_unreadable_policy() {
        return Err(unreadable_policy_error(inbox.name()));
    }
    let now = catalog::server_state(session).await?.now;
    let changed = preview(inbox, settings, now);

    let description = match changed.policy().differences_from(inbox.policy()) {
        Some(differences) => differences,
        None if keep_while::needs_compiling(session, inbox, settings).await? => {
            "the function that evaluates keep_while is recreated".into()
        }
        None => return Ok(None),
    };
    catalog::require_roles(session, &settings.roles().unwrap_or_default()).await?;

    let text = format!("Policy of {}: {description}", inbox.name().short());
    let event = Event::new(EventKind::Policy, Some(inbox.name()), text).by(audit);
    let mut statements = comments::store_policy_sql(&changed);
    statements.extend(keep_while::compile_sql(&changed, settings.condition()));
    let mut records = vec![inboxes::save_sql(&changed), event.insert_sql()];
    // Once the inbox is recorded, a loss that is not would look like a new adoption.
    records.extend(partitions::save_unrecorded_losses_sql(inbox));
    statements.extend(records.into_iter().map(store::unless_disk_is_full_sql));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(Some(description))
}

/// Returns the inbox as [`change`] would leave it, and stores nothing.
pub(crate) fn preview(inbox: &Inbox, settings: &Settings, now: DateTime<Utc>) -> Inbox {
    let mut changed = inbox.clone();
    if inbox.parent.has_unreadable_policy() {
        return changed;
    }
    changed.change_policy(settings, now);
    // The observation has advanced `removed_until` over the partitions that the old retention was
    // about to remove. A new retention may keep them, so go back to the stored value.
    if let Some(stored) = inbox.parent.stored_policy() {
        changed.stored.removed_until = stored.removed_until;
    }
    changed
}

/// The warning for settings that leave a role out of `consumer_roles`. [`change`] revokes nothing,
/// because the role may have had its privileges before inboxd granted them.
pub(crate) fn former_roles_warning(inbox: &Inbox, settings: &Settings) -> Option<String> {
    let kept = settings.roles()?;
    let mut former = inbox.policy().consumer_roles.clone();
    former.retain(|role| !kept.contains(role));
    if former.is_empty() {
        return None;
    }
    Some(format!(
        "consumer_roles no longer includes {}. Such a role can still insert into {} until you \
         revoke its privileges.",
        format::list(&former),
        inbox.name()
    ))
}

/// Fails if a setting that is only for a new inbox differs from what this inbox has.
pub(crate) fn check_fixed_settings(inbox: &Inbox, settings: &Settings) -> Result<()> {
    let name = inbox.name();
    let schema = inbox.object_names().prefix.schema;
    let hint = "This setting applies only to a new inbox. Remove the setting, or give it the value \
        that the inbox already has";

    if let Some(wanted) = settings.partition_by
        && wanted != inbox.partition_by
    {
        let message = format!(
            "partition_by cannot change: {name} is partitioned by {}",
            inbox.partition_by
        );
        return Err(Error::refused(message, hint));
    }
    if let Some(wanted) = &settings.partition_schema
        && *wanted != schema
    {
        let message = format!(
            "partition_schema cannot change: the partitions of {name} are in the schema {schema}"
        );
        return Err(Error::refused(message, hint));
    }
    Ok(())
}

/// The error for a command that would overwrite a policy which it cannot read.
pub(crate) fn unreadable_policy_error(inbox: &QualifiedName) -> Error {
    Error::invalid(format!(
        "the stored policy of {inbox} cannot be read. Run `inboxd status` to see how to fix this"
    ))
}
