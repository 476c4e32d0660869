//! `inboxd policy` and `/v1/inboxes/{name}/policy`: show or change the stored policy.

use std::{cmp::Ordering, fmt};

use chrono::{DateTime, Utc};
use serde::Serialize;

use crate::clock;
use crate::service::{
    error::{Error, Result},
    format::{self, one_line},
    inbox::{
        Inbox, InvalidSetting, Partition, PartitionBy, Policy, QualifiedName, Scope, Settings,
    },
    plan::{Action, Conditions, plan},
    postgres::{Session, change_policy},
    run::{Context, Observation, command::Command},
};

/// The width of the column with a setting's name: the longest name, and two spaces.
const SETTING_WIDTH: usize = 18;

/// The policy of one inbox, after the command.
#[derive(Debug, Serialize)]
pub(crate) struct InboxPolicy {
    pub(crate) inbox: QualifiedName,
    pub(crate) partition_by: PartitionBy,
    #[serde(flatten)]
    pub(crate) policy: Policy,
    /// What the command has changed. `None` if it has changed nothing.
    pub(crate) change: Option<String>,
    /// What a new retention period means for the ids that a UUIDv7 inbox accepts.
    pub(crate) accepted_ids: Option<String>,
    /// The warning that the command lets more data go, if it does.
    #[serde(skip)]
    pub(crate) loosening_warning: Option<String>,
    /// The warning about the roles that the command has taken out of `consumer_roles`, if any.
    #[serde(skip)]
    pub(crate) former_roles_warning: Option<String>,
    /// What the configuration file and the variables will change, once a run or a start of the
    /// service applies them. `None` if they agree with the policy.
    pub(crate) pending_change: Option<String>,
}

impl InboxPolicy {
    /// Describes a policy that the command has not changed.
    fn new(scope: &Scope, inbox: &Inbox) -> Self {
        let policy = inbox.policy().clone();
        Self {
            inbox: inbox.name().clone(),
            partition_by: inbox.partition_by,
            pending_change: scope.pending_change(inbox.name(), &policy),
            loosening_warning: None,
            former_roles_warning: None,
            policy,
            change: None,
            accepted_ids: None,
        }
    }

    /// What the operator has to know about this policy. A warning's second line says what to do.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        warnings.extend(self.loosening_warning.clone());
        warnings.extend(self.former_roles_warning.clone());
        warnings.extend(self.pending_change.as_deref().map(override_warning));
        warnings
    }
}

impl fmt::Display for InboxPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inbox = one_line(&self.inbox);
        match &self.change {
            Some(change) => writeln!(f, "{inbox}: {change}")?,
            None => writeln!(f, "{inbox}")?,
        }
        for (name, value) in self.policy.rows(self.partition_by) {
            writeln!(f, "  {name:SETTING_WIDTH$}{}", one_line(value))?;
        }
        if let Some(effect) = &self.accepted_ids {
            writeln!(f, "{effect}")?;
        }
        for warning in self.warnings() {
            writeln!(f, "WARNING {}", warning.replace('\n', "\n  "))?;
        }
        Ok(())
    }
}

/// The warning that this policy keeps less data than the one that it has replaced.
fn loosening_warning(policy: &Policy, inboxd: &Command) -> String {
    format!(
        "This policy keeps less data than the previous one. The affected partitions can be removed \
         after the removal delay of {}.\n\
         Run {} to see which data will be lost, and how to revert the change. If you need more \
         time, run {} first.",
        format::duration(policy.removal_delay),
        inboxd.with("status"),
        inboxd.with("pause --for 1h")
    )
}

/// The warning that the configuration will make this change to the stored policy.
pub(crate) fn override_warning(change: &str) -> String {
    format!(
        "The configuration file or an environment variable will override this policy: {change}.\n\
         This will happen at the next `inboxd run`, or when `inboxd serve` next starts. To prevent \
         it, correct the setting in the file or the variable."
    )
}

/// Returns the stored policy of each inbox in the scope. Fails if there is none.
pub(crate) async fn show(context: &Context) -> Result<Vec<InboxPolicy>> {
    let mut session = context.database.connect().await?;
    let Observation { inboxes, scope, .. } = observe_policies(&mut session, context).await?;
    let policies = inboxes
        .iter()
        .map(|inbox| InboxPolicy::new(&scope, inbox))
        .collect();
    Ok(policies)
}

/// Changes the policy of the inbox that the scope names, or else of the database's only inbox.
pub(crate) async fn change_one(context: &Context, settings: &Settings) -> Result<InboxPolicy> {
    require_valid(settings)?;
    let mut session = context.database.connect().await?;
    let observation = context.observe(&mut session).await?;
    // Without any inbox, the hint below would be wrong.
    observation.require_inbox(&context.scope)?;
    let scope = observation.scope.clone();
    let inbox = observation
        .only_inbox(&context.scope)
        .map_err(|error| error.with_hint("To change all of them, add --all"))?;
    change_policy::check_fixed_settings(&inbox, settings)?;
    change_inbox(&mut session, context, &scope, &inbox, settings).await
}

/// Changes the policy of each inbox. After an error, repeating the command changes the rest.
pub(crate) async fn change_all(context: &Context, settings: &Settings) -> Result<Vec<InboxPolicy>> {
    require_valid(settings)?;
    let mut session = context.database.connect().await?;
    let Observation { inboxes, scope, .. } = observe_policies(&mut session, context).await?;
    // Check all inboxes first, so that a fixed setting fails the command before any change.
    for inbox in &inboxes {
        change_policy::check_fixed_settings(inbox, settings)?;
    }

    let mut policies = Vec::new();
    for inbox in &inboxes {
        let attempt = format!(
            "could not change the policy of {}, so the inboxes after it were skipped",
            inbox.name()
        );
        let policy = change_inbox(&mut session, context, &scope, inbox, settings)
            .await
            .map_err(|error| error.context(attempt))?;
        policies.push(policy);
    }
    Ok(policies)
}

/// Reads the inboxes in the scope. Fails if there is none, or if a policy cannot be read.
async fn observe_policies(session: &mut Session, context: &Context) -> Result<Observation> {
    let observation = context.observe(session).await?;
    observation.require_inbox(&context.scope)?;
    for inbox in &observation.inboxes {
        if inbox.parent.has_unreadable_policy() {
            return Err(change_policy::unreadable_policy_error(inbox.name()));
        }
    }
    Ok(observation)
}

fn require_valid(settings: &Settings) -> Result<()> {
    match settings.errors().first() {
        Some(InvalidSetting { name, error }) => Err(Error::invalid(format!("{name}: {error}"))),
        None => Ok(()),
    }
}

async fn change_inbox(
    session: &mut Session,
    context: &Context,
    scope: &Scope,
    inbox: &Inbox,
    settings: &Settings,
) -> Result<InboxPolicy> {
    let change = change_policy::change(session, inbox, settings, &context.audit).await?;
    let now = clock::now();
    let changed = change_policy::preview(inbox, settings, now);
    let has_restarted_delay = changed.stored.loosening != inbox.stored.loosening;
    let is_loosened = has_restarted_delay && !changed.safeguards_given_up().is_empty();
    let inboxd = Command::for_database(&context.database);
    Ok(InboxPolicy {
        loosening_warning: is_loosened.then(|| loosening_warning(changed.policy(), &inboxd)),
        former_roles_warning: change_policy::former_roles_warning(inbox, settings),
        change,
        accepted_ids: effect_on_accepted_ids(inbox, &changed, now),
        ..InboxPolicy::new(scope, &changed)
    })
}

/// Says whether a new retention period moves the time from which a UUIDv7 inbox accepts ids.
fn effect_on_accepted_ids(old: &Inbox, new: &Inbox, now: DateTime<Utc>) -> Option<String> {
    let before = old.accepts_ids_from(now)?;
    let after = with_due_partitions(new.clone(), now).accepts_ids_from(now)?;

    match new.policy().retention.cmp(&old.policy().retention) {
        Ordering::Equal => None,
        Ordering::Less => Some(
            "The time from which the inbox accepts ids moves forward when the expired partitions \
             are removed. Inserts of older ids then fail."
                .into(),
        ),
        Ordering::Greater if after < before => Some(format!(
            "After the next maintenance run, the inbox accepts ids from {} instead of {}.",
            format::time(after, now),
            format::time(before, now)
        )),
        Ordering::Greater if before == DateTime::UNIX_EPOCH => None,
        Ordering::Greater => Some(format!(
            "The inbox still accepts ids only from {}. A longer retention period does not bring \
             a removed partition back. For older messages, see \"Processing an old backlog\" in \
             docs/uuidv7.md.",
            format::time(before, now)
        )),
    }
}

/// Adds the partitions that the next run creates or attaches.
fn with_due_partitions(mut inbox: Inbox, now: DateTime<Utc>) -> Inbox {
    for step in plan(&inbox, Conditions::at(now)) {
        if let Action::Create(target) | Action::Attach(target) = step.action {
            inbox
                .partitions
                .push(Partition::new(target.partition, target.range));
        }
    }
    inbox.partitions.sort_by_key(|partition| partition.range);
    inbox
}
