//! `inboxd acknowledge`: an operator accepts that messages are lost or doubled, or confirms a change
//! of the policy, a unique index, the clocks, or that a publication's readers ignore the inbox.
//! Health checks then stop reporting the problem.

use chrono::{DateTime, Utc};

use super::wording::{Description, Done};
use crate::clock;
use crate::service::{
    error::{Error, Result},
    format,
    inbox::{Day, Identifier, Inbox, Partition, SavedRowsState, Stage},
    inspect::wider_indexes,
    postgres::{
        Role, Script, Sql, Store, catalog, change_policy,
        ddl::{comments, saved_rows},
        guard::Guard,
        run_lock,
        store::{doubled, partitions},
    },
    run::Context,
};

pub(crate) const ACKNOWLEDGE: Description = Description {
    summary: "Acknowledge a problem, so that it is no longer reported",
    effect: "This restores nothing. If a message that its partition has lost is delivered again, \
        it is processed a second time.",
};

/// Accepts the loss of these days or of their saved rows. A detached partition becomes an ordinary
/// table, and so do the saved rows of one that is detached or dropped. Fails, and changes nothing,
/// if one of the days has no loss.
pub(crate) async fn lost_partitions(context: &Context, days: &[Day]) -> Result<Done> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let now = catalog::server_state(&mut session).await?.now;

    let has_loss = |it: &&Partition| inbox.is_lost(it, now) || it.has_lost_saved_rows;
    let losses = || inbox.partitions.iter().filter(has_loss);

    let mut statements = Vec::new();
    for day in days {
        if !losses().any(|lost| overlaps_day(lost, *day)) {
            return Err(Error::not_found(format!(
                "there is nothing to acknowledge: the messages of {day} in {name} are not \
                 reported as lost"
            )));
        }
        statements.push(context.event_sql(Some(name), format!("acknowledge {name} {day}")));
    }
    for lost in losses().filter(|lost| days.iter().any(|day| overlaps_day(lost, *day))) {
        statements.extend(forget_loss_sql(&inbox, lost, now)?);
    }

    let role = Role::owner_or_login(&inbox.parent.owner);
    session
        .execute(&Script::transaction(role, statements))
        .await?;
    let text = format!(
        "Acknowledged what {name} has lost of {}.",
        format::list(days)
    );
    Ok(Done::new(name, text))
}

fn overlaps_day(partition: &Partition, day: Day) -> bool {
    partition.range.overlaps(day.into())
}

/// The statements after which neither a partition nor its saved rows count as lost. Fails for a
/// lost partition that is being detached, because a run attaches it again.
fn forget_loss_sql(inbox: &Inbox, lost: &Partition, now: DateTime<Utc>) -> Result<Vec<Sql>> {
    let is_in_place = lost.stage == Stage::Attached || !inbox.is_lost(lost, now);
    let mut statements = Vec::new();
    if is_in_place {
        let saved = lost.saved_rows.as_ref().filter(|it| !it.is_released());
        if let Some(mut marker) = lost.marker.clone() {
            marker.is_damaged = false;
            marker.has_saved_rows &= saved.is_some();
            statements.push(comments::replace_marker_sql(lost, &marker));
        }
        statements.extend(saved.map(|it| saved_rows::mark_sql(&it.table, SavedRowsState::Held)));
        return Ok(statements);
    }

    if matches!(lost.stage, Stage::Detaching(_)) {
        return Err(Error::invalid(format!(
            "the partition {} is not lost: `inboxd run` will attach it again",
            lost.name
        )));
    }
    statements.push(partitions::delete_lost_sql(inbox, lost));
    if lost.marker.is_some() {
        statements.push(comments::unmark_sql(&lost.name));
    }
    if let Some(saved) = &lost.saved_rows {
        statements.extend(saved_rows::give_up_sql(&saved.table));
        statements.push(saved_rows::drop_unused_function_sql(inbox));
    }
    Ok(statements)
}

/// Stops the warning about a publication.
pub(crate) async fn publication(context: &Context, publication: &Identifier) -> Result<Done> {
    let (mut session, Inbox { parent, .. }) = context.open_inbox().await?;
    let name = &parent.name;
    let is_published = parent
        .publications
        .iter()
        .any(|found| found.name == *publication);
    if !is_published {
        let text = format!("there is no publication named {publication} that includes {name}");
        return Err(Error::not_found(text));
    }

    let mut stored = parent
        .stored_policy()
        .ok_or_else(|| change_policy::unreadable_policy_error(name))?;
    stored.acknowledged_publications.insert(publication.clone());
    let statements = vec![
        comments::replace_policy_sql(&parent, &stored),
        context.event_sql(
            Some(name),
            format!("acknowledge the publication {publication} of {name}"),
        ),
    ];
    session.execute_as(&parent.owner, statements).await?;
    let text = format!("Dismissed the warning about the publication {publication} for {name}.");
    Ok(Done::new(name, text))
}

/// Stops the warning that an index has not changed the message key.
pub(crate) async fn index(context: &Context, index: &Identifier) -> Result<Done> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    if !wider_indexes(&inbox).contains(&index) {
        let text = format!("{name} has no warning about an index named {index}");
        return Err(Error::not_found(text));
    }

    let mut stored = inbox
        .parent
        .stored_policy()
        .ok_or_else(|| change_policy::unreadable_policy_error(name))?;
    stored.acknowledged_indexes.insert(index.clone());
    let statements = vec![
        comments::replace_policy_sql(&inbox.parent, &stored),
        context.event_sql(
            Some(name),
            format!("acknowledge the index {index} of {name}"),
        ),
    ];
    session.execute_as(&inbox.parent.owner, statements).await?;
    let text = format!("Dismissed the warning about the index {index} of {name}.");
    Ok(Done::new(name, text))
}

/// Ends the warning that a change of the policy lets more data go.
/// The removal delay still applies.
pub(crate) async fn policy_change(context: &Context) -> Result<Done> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let has_warning = !inbox.safeguards_given_up().is_empty();
    let Some(mut stored) = inbox.parent.stored_policy().filter(|_| has_warning) else {
        let text = format!("{name} has no warning about a policy change");
        return Err(Error::not_found(text));
    };

    if let Some(loosening) = &mut stored.loosening {
        loosening.partitions = None;
    }
    let text = format!("acknowledge the policy change of {name}");
    let statements = vec![
        comments::replace_policy_sql(&inbox.parent, &stored),
        context.event_sql(Some(name), text),
    ];
    session.execute_as(&inbox.parent.owner, statements).await?;
    let text = format!("Dismissed the warning about the policy change of {name}.");
    Ok(Done::new(name, text))
}

/// Ends the warning about doubled messages, or about a count of them that has failed. No row of the
/// inbox changes.
pub(crate) async fn doubled_messages(context: &Context) -> Result<Done> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let mut store = Store::open(&mut session).await?;
    let last_run = store.last_finished_run().await?;

    let mut statements = Vec::new();
    if inbox.doubled.messages > 0 {
        let messages = format::count(inbox.doubled.messages, "message");
        let text = format!("acknowledge the repeated processing of {messages} in {name}");
        statements.push(doubled::acknowledge_sql(&inbox));
        statements.push(context.event_sql(Some(name), text));
    }
    let has_count_failed = last_run.is_some_and(|run| run.error_of_count(&inbox).is_some());
    if has_count_failed {
        let text = format!(
            "acknowledge that inboxd could not count how many messages were processed twice in \
             {name}"
        );
        statements.push(doubled::cancel_count_sql(&inbox));
        statements.push(context.event_sql(Some(name), text));
    }
    if statements.is_empty() {
        let text = format!("{name} has no warning about messages that were processed twice");
        return Err(Error::not_found(text));
    }

    store.write(statements).await?;
    let text = format!("Dismissed the warning about messages of {name} that were processed twice.");
    Ok(Done::new(name, text))
}

/// Starts the retention of the partitions that a wrong clock has closed in the future.
pub(crate) async fn clock(context: &Context) -> Result<Done> {
    let mut session = context.database.connect().await?;
    // Runs change the guard's state too.
    run_lock::acquire(&mut session).await?;
    let observation = context.observe(&mut session).await?;
    let conditions = observation.conditions();
    let inbox = observation.only_inbox(&context.scope)?;
    let name = inbox.name();

    if !conditions.clocks_agree {
        return Err(Error::refused(
            "the clocks of the database server and this host differ",
            "Check the time synchronisation of both hosts, and then repeat the command",
        ));
    }
    if inbox.closed_in_future(conditions.now).next().is_none() {
        let text = format!("{name} has no partition whose retention period starts in the future");
        return Err(Error::not_found(text));
    }
    // Saving the state reinstalls the guard's functions, which would hide the damage.
    if inbox.guard_defects().next().is_some() {
        return Err(Error::refused(
            format!("the guard trigger of {name} is damaged"),
            "Run `inboxd repair`, and then repeat the command",
        ));
    }

    let now = conditions.now.max(clock::now());
    let mut guard = Guard::load_state(&mut session, &inbox).await?;
    guard.state.correct_closings(now);
    let mut statements = guard.save_sql();
    let text = format!("acknowledge that a wrong clock has closed partitions of {name}");
    statements.push(context.event_sql(Some(name), text));
    session.execute_as(&inbox.parent.owner, statements).await?;
    let text = format!("The retention period of the affected partitions of {name} starts now.");
    Ok(Done::new(name, text))
}
