//! Changes the stored policy of one inbox at once, as the flags of `inboxd run` do.

use crate::{
    inbox::{Audit, Layer, Policy, QualifiedName, Replica, ReplicaKind, Settings},
    plan,
    postgres::{Role, Script, Session, catalog, ddl::comments},
    run::{CommandError, history, observe},
};

/// Returns the policy as it is stored now. Later runs act on it.
pub(crate) async fn change(
    session: &mut Session,
    name: &QualifiedName,
    settings: Settings,
    audit: &Audit,
) -> Result<Policy, CommandError> {
    if let Some((key, range)) = Policy::default().with(&settings).out_of_range().first() {
        return Err(CommandError::Invalid(format!("{key}: {range}")));
    }
    for role in settings.consumer_roles.iter().flatten() {
        if !catalog::has_role(session, role).await? {
            return Err(CommandError::Invalid(format!(
                "consumer_roles: there is no role {role}"
            )));
        }
    }
    let replica = Replica::new(
        ReplicaKind::Operator,
        vec![Layer {
            table: None,
            settings,
        }],
    );
    let inbox = observe(session, &replica).await?.choose(Some(name))?;
    if inbox.table.has_unreadable_policy() {
        return Err(no_policy(name));
    }
    if let Some(step) = plan::store_policy(&inbox) {
        let mut statements = comments::store_policy(&inbox);
        statements.extend(history::of_step(&step, &inbox, audit).map(|event| event.insert()));
        let script = Script::transaction(Role::owner(&inbox.table.owner), statements);
        session.execute(&script).await?;
    }
    Ok(inbox.stored.policy)
}

pub(super) fn no_policy(inbox: &QualifiedName) -> CommandError {
    CommandError::Invalid(format!(
        "the stored policy of {inbox} cannot be read: `inboxd status` has the remedy"
    ))
}
