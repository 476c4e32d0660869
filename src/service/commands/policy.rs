//! Changes an inbox's stored policy for the HTTP API. The CLI does that as part of a run instead.

use crate::service::{
    error::{Error, Result},
    inbox::{Policy, QualifiedName, Scope, Settings},
    plan,
    postgres::{catalog, ddl::comments, steps},
    run::{Context, record},
};

/// Applies the settings to the stored policy, and returns the new policy. Later runs follow it.
pub(crate) async fn change(context: &Context, settings: Settings) -> Result<Policy> {
    if let Some((key, error)) = settings.errors().first() {
        return Err(Error::invalid(format!("{key}: {error}")));
    }
    let roles = Policy::default().with(&settings).consumer_roles;
    // Use a new context: the service's context applies settings only once per inbox.
    let scope = Scope {
        settings: vec![settings],
        only: context.scope.only.clone(),
    };
    let changing = Context::new(context.database.clone(), scope, context.stop.clone());
    let (mut session, inbox) = changing.open_inbox().await?;
    catalog::require_roles(&mut session, &roles).await?;
    if inbox.parent.has_unreadable_policy() {
        return Err(unreadable(inbox.name()));
    }
    if let Some(step) = plan::store_policy(&inbox) {
        let event = record::of_step(&step, steps::kind(&step.action, &inbox).history);
        let mut statements = comments::store_policy(&inbox);
        statements.extend(event.map(|event| event.by(&context.audit).insert()));
        session.execute_as(&inbox.parent.owner, statements).await?;
    }
    Ok(inbox.stored.policy)
}

pub(super) fn unreadable(inbox: &QualifiedName) -> Error {
    Error::invalid(format!(
        "the stored policy of {inbox} cannot be read: `inboxd status` has the remedy"
    ))
}
