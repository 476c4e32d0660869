//! Executes the one-shot commands, such as `run` and `status`. Each returns both JSON and text.

use anyhow::Result;
use chrono::{DateTime, TimeDelta, Utc};
use serde_json::json;

use super::{
    adopt_dialog,
    arguments::{Acknowledge, Arguments, Command, OnDay, Policy},
    exit_code,
    print::{Output, print_note},
    texts,
};
use crate::service::{
    commands::{
        acknowledge, history, hold, init, message, pause, policy, preview, repair, unmanage,
    },
    format,
    health::{Snapshot, check},
    inbox::Identifier,
    postgres::RunRecord,
    run::{self, Context},
};

pub(super) async fn execute(arguments: &Arguments, context: &Context) -> Result<Output> {
    match &arguments.command {
        Command::Init { dry_run: true, .. } => {
            let setups = init::plan(&mut context.database.connect().await?, context).await?;
            Output::new(&setups, texts::setups(&setups))
        }
        Command::Init { .. } => {
            let created = init::init(context).await?;
            let mut output = run_and_check(context).await?;
            output.text.extend(created.first().map(texts::first_insert));
            Ok(output)
        }
        Command::Run(_) => run_and_check(context).await,
        Command::Adopt(options) if options.dry_run => {
            adopt_dialog::dry_run(context, options, arguments.json).await
        }
        Command::Adopt(options) if options.cancel => {
            let context = &adopt_dialog::cancel_undo(context, options).await?;
            run_and_check(context).await
        }
        Command::Adopt(options) if options.undo => adopt_dialog::undo(context, options).await,
        Command::Adopt(options) => {
            let context = &adopt_dialog::ask_and_adopt(context, options).await?;
            let mut output = run_and_check(context).await?;
            output.text += "\nKeep the inbox ready with `inboxd serve`.";
            Ok(output)
        }
        Command::Repair(_) => {
            repair::repair(context).await?;
            if !arguments.json {
                print_note("inboxd: the guard is installed. Building the filter reads all days.");
            }
            let record = run::run_after_repair(context).await?;
            check_after(context, &record, exit_code::of_repair).await
        }
        Command::Status => {
            let snapshot = check::check_once(context).await;
            let mut output = Output::new(&snapshot, texts::status(&snapshot))?;
            output.exit_code = exit_code::of_status(snapshot.status);
            Ok(output)
        }
        Command::History { limit, .. } => {
            let events = history::events(context, None, *limit).await?;
            Output::new(&events, texts::history(&events))
        }
        Command::Policy(options) => show_or_change_policy(context, options).await,
        Command::Plan { days, .. } => {
            let steps = preview::preview(context, *days).await?;
            Output::new(&steps, texts::plan(&steps))
        }
        Command::Hold(OnDay { day, .. }) => {
            let inbox = hold::hold(context, *day).await?;
            let text = format!(
                "{day} of {inbox} is kept. The row of a redelivered message still moves to today."
            );
            Output::new(&json!({ "inbox": inbox, "day": day }), text)
        }
        Command::Release(OnDay { day, .. }) => {
            let inbox = hold::release(context, *day).await?;
            let text = format!("{day} of {inbox} may expire.");
            Output::new(&json!({ "inbox": inbox, "day": day }), text)
        }
        Command::Acknowledge(options) => accept(context, options).await,
        Command::Pause { length } => {
            let length = TimeDelta::from_std(*length).unwrap_or(TimeDelta::MAX);
            let end = |now: DateTime<Utc>| now.checked_add_signed(length).unwrap_or(now);
            let until = pause::pause(context, end).await?;
            let text = format!(
                "Maintenance is paused until {}. Inserts go on.",
                format::time(until)
            );
            Output::new(&json!({ "until": until }), text)
        }
        Command::Resume => {
            let was_paused = pause::resume(context).await?;
            let text = if was_paused {
                "Maintenance is resumed."
            } else {
                "Maintenance was not paused."
            };
            Output::new(&json!({ "was_paused": was_paused }), text)
        }
        Command::Message {
            key, forget: true, ..
        } => {
            let inbox = message::forget(context, key).await?;
            let text =
                format!("{inbox} has forgotten the message: its next delivery is processed.");
            Output::new(&json!({ "inbox": inbox, "forgotten": key }), text)
        }
        Command::Message { key, .. } => {
            let messages = message::find(context, key).await?;
            Output::new(
                &messages,
                String::from_iter(messages.iter().map(texts::message)),
            )
        }
        Command::Unmanage(_) => {
            let inbox = unmanage::unmanage(context).await?;
            let text =
                format!("inboxd no longer manages {inbox}. Remove any settings that name it.");
            Output::new(&json!({ "inbox": inbox }), text)
        }
        Command::Serve(_) | Command::Completions { .. } | Command::Manual { .. } => {
            unreachable!("dispatch.rs executes this command")
        }
    }
}

async fn show_or_change_policy(context: &Context, options: &Policy) -> Result<Output> {
    let policies = if options.change.is_empty() {
        policy::show(context).await?
    } else if options.all {
        policy::change_all(context, &options.change).await?
    } else {
        vec![policy::change_one(context, &options.change).await?]
    };
    Output::new(&policies, texts::policies(&policies))
}

async fn run_and_check(context: &Context) -> Result<Output> {
    let record = run::run(context).await?;
    check_after(context, &record, exit_code::of_run).await
}

/// Checks health after a run, and records the problems found in the history.
async fn check_after(
    context: &Context,
    record: &RunRecord,
    exit_code: fn(&RunRecord, &Snapshot) -> u8,
) -> Result<Output> {
    let snapshot = check::check_once(context).await;
    if !snapshot.stale {
        let findings = snapshot.seen_problems(context.scope.clone());
        findings
            .record(&mut context.database.connect().await?)
            .await?;
    }
    let text = texts::run(record, &snapshot);
    let mut output = Output::new(&json!({ "run": record, "status": snapshot }), text)?;
    output.exit_code = exit_code(record, &snapshot);
    Ok(output)
}

async fn accept(
    context: &Context,
    Acknowledge {
        days, publication, ..
    }: &Acknowledge,
) -> Result<Output> {
    if let Some(publication) = publication.clone().map(Identifier) {
        let inbox = acknowledge::publication(context, &publication).await?;
        let text = format!("The publication {publication} is no longer a warning for {inbox}.");
        return Output::new(&json!({ "inbox": inbox, "publication": publication }), text);
    }
    let inbox = acknowledge::lost_days(context, days).await?;
    let text = format!("The loss of {} in {inbox} is accepted.", format::list(days));
    Output::new(&json!({ "inbox": inbox, "days": days }), text)
}
