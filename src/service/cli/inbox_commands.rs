//! Executes the one-shot commands, such as `run` and `status`. Each returns both JSON and text.

use std::time::Duration;

use anyhow::{Result, ensure};
use chrono::{DateTime, TimeDelta, Utc};
use serde_json::json;

use super::{
    adopt_dialog,
    arguments::{Acknowledge, Adopt, Arguments, Command, Policy},
    exit_code, late_database, log,
    print::{Output, terminal_width},
    texts,
};
use crate::service::{
    commands::{
        acknowledge, history, hold, init, message,
        partitions::{self, DayOrTable},
        pause, policy, preview, repair, unmanage,
    },
    health::{
        Snapshot,
        check::{self, Checker},
        problem_with_former_policy,
    },
    inbox::Identifier,
    inspect::UnusableTable,
    postgres::{RunRecord, Session, Store, WaitLog},
    run::{self, Context, FinishedRun},
};

pub(super) async fn execute(arguments: &Arguments, context: &Context) -> Result<Output> {
    if matches!(arguments.command, Command::Init { dry_run: false, .. }) {
        late_database::wait_if_unattended(context).await?;
    }

    let mut context = context.clone();
    let creates_inbox = matches!(arguments.command, Command::Init { .. } | Command::Adopt(_));
    if creates_inbox && !context.scope.variables.is_empty() {
        let mut session = context.database.connect().await?;
        context = context.with_recorded_policies(&mut session).await;
    }
    execute_command(arguments, &context).await
}

async fn execute_command(arguments: &Arguments, context: &Context) -> Result<Output> {
    match &arguments.command {
        Command::Init { dry_run: true, .. } => show_setup(context).await,
        Command::Init { .. } => init_and_run(context).await,
        Command::Run(_) => run_and_check(context).await,
        Command::Policy(options) => show_or_change_policy(context, options).await,
        Command::Plan { days, .. } => show_plan(context, *days).await,
        Command::Status { .. } => show_status(context).await,
        Command::Partitions { .. } => show_partitions(context).await,
        Command::History { limit, .. } => show_history(context, *limit).await,
        Command::Hold { day, lock_timeout } => {
            hold_day(context, &day.partition, *lock_timeout).await
        }
        Command::Release(options) => release_day(context, &options.partition).await,
        Command::Acknowledge(options) => acknowledge(context, options).await,
        Command::Repair(_) => repair_and_run(context, arguments).await,
        Command::Pause { length } => pause(context, *length, arguments).await,
        Command::Resume => resume(context).await,
        Command::Message {
            key, forget: true, ..
        } => forget_message(context, key).await,
        Command::Message { key, .. } => find_message(context, key).await,
        Command::Adopt(options) => adopt(context, options, arguments).await,
        Command::Unmanage(_) => unmanage(context).await,
        Command::Serve(_) | Command::Completions { .. } | Command::Manual { .. } => {
            unreachable!("dispatch.rs executes this command")
        }
    }
}

async fn show_setup(context: &Context) -> Result<Output> {
    let mut session = context.database.connect().await?;
    let setups = init::plan(&mut session, context).await?;
    for setup in &setups {
        log::warn_about_overridden_flags(&context.scope, setup.inbox.name());
    }
    Output::new(&setups, texts::setups_sql(&setups, context))
}

async fn init_and_run(context: &Context) -> Result<Output> {
    let created = init::init(context).await?;
    let FinishedRun { record, session } = run::run(context).await?;
    let snapshot = check_and_record(context, session).await;
    for inbox in &snapshot.inboxes {
        log::warn_about_overridden_flags(&context.scope, &inbox.name);
    }

    let mut text = texts::run(&record, &snapshot);
    for inbox in &created {
        text += &texts::inherited_policy(inbox, context);
    }
    if let Some(inbox) = created.first() {
        text += &texts::first_insert(inbox);
    }
    text += &texts::next_steps(&snapshot.inboxes, context);
    let exit_code = exit_code::of_init(&record, &snapshot);
    run_output(&record, &snapshot, text, exit_code)
}

async fn show_or_change_policy(context: &Context, options: &Policy) -> Result<Output> {
    let policies = if options.change.is_empty() {
        policy::show(context).await?
    } else if options.all {
        policy::change_all(context, &options.change).await?
    } else {
        vec![policy::change_one(context, &options.change).await?]
    };
    let sections: Vec<String> = policies.iter().map(ToString::to_string).collect();
    Output::new(&policies, sections.join("\n"))
}

async fn run_and_check(context: &Context) -> Result<Output> {
    let run = run::run(context).await?;
    check_after_run(context, run, exit_code::of_run).await
}

/// Checks the health after a run, and returns the output for both.
async fn check_after_run(
    context: &Context,
    FinishedRun { record, session }: FinishedRun,
    exit_code_of: fn(&RunRecord, &Snapshot) -> u8,
) -> Result<Output> {
    let snapshot = check_and_record(context, session).await;
    let text = texts::run(&record, &snapshot);
    run_output(&record, &snapshot, text, exit_code_of(&record, &snapshot))
}

/// Builds the output of a command that ends with a run. Its JSON has the run and the health.
fn run_output(
    record: &RunRecord,
    snapshot: &Snapshot,
    text: String,
    exit_code: u8,
) -> Result<Output> {
    let mut output = Output::new(&json!({ "run": record, "status": snapshot }), text)?;
    output.exit_code = exit_code;
    Ok(output)
}

/// Checks health, and adds the problems that it finds to the history.
async fn check_and_record(context: &Context, session: Session) -> Snapshot {
    let mut checker = Checker::for_one_check(session);
    let snapshot = checker.snapshot(context).await;
    // A stale snapshot means that the database could not be read, so nothing can be recorded.
    if !snapshot.stale {
        let problems = snapshot.seen_problems_without_blockages(context.scope.clone());
        let recorded = async {
            problems
                .record(&mut Store::open(&mut checker.session).await?)
                .await
        };
        // The result of the command matters more than its history, as when the disk is full.
        if let Err(error) = recorded.await {
            tracing::warn!(%error, "could not record the current problems in the history");
        }
    }
    snapshot
}

/// Fails if the configuration names a table that is not an inbox.
async fn show_plan(context: &Context, days: Option<u16>) -> Result<Output> {
    let plan = preview::preview(context, days).await?;
    let inboxd = run::command::Command::for_database(&context.database);
    for table in &plan.unusable_tables {
        let UnusableTable { name, defect, .. } = table;
        let remedy = problem_with_former_policy(table, &inboxd)
            .remedy
            .unwrap_or_default();
        let is_configured = context.scope.named_tables().contains(name);
        ensure!(!is_configured, "{name}: {defect}. {remedy}");
        tracing::warn!("no maintenance is planned for {name}: {defect}");
    }
    Output::new(&plan.steps, texts::plan(&plan))
}

async fn show_status(context: &Context) -> Result<Output> {
    let snapshot = check::check_once(context).await;
    if let Some(name) = &context.scope.only {
        ensure!(
            snapshot.stale || !snapshot.inboxes.is_empty(),
            "{name} is not an inbox. Run `inboxd status` to list the inboxes"
        );
    }
    let mut output = Output::new(&snapshot, texts::status(&snapshot, terminal_width()))?;
    output.exit_code = exit_code::of_status(snapshot.status);
    Ok(output)
}

async fn show_partitions(context: &Context) -> Result<Output> {
    let partitions = partitions::list(context).await?;
    Output::new(&partitions, texts::partitions(&partitions))
}

async fn show_history(context: &Context, limit: u32) -> Result<Output> {
    let before_id = None;
    let events = history::events(context, before_id, limit).await?;
    Output::new(&events, texts::history(&events, terminal_width()))
}

async fn hold_day(
    context: &Context,
    partition: &DayOrTable,
    lock_timeout: Option<Duration>,
) -> Result<Output> {
    let context = &mut context.clone();
    context.lock_timeout = lock_timeout.or(context.lock_timeout);
    let day = partition.resolve(context).await?;
    let hold = hold::hold(context, day).await?;
    let mut json = json!({
        "inbox": hold.inbox,
        "day": day,
        "adopted_table": hold.adopted_table,
        "saved_rows": hold.saving.table,
        "notes": hold.saving.notes,
    });
    if let Some(reason) = &hold.replaced_reason {
        json["replaced_reason"] = json!(reason);
    }
    Output::new(&json, hold.to_string())
}

async fn release_day(context: &Context, partition: &DayOrTable) -> Result<Output> {
    let context = &mut context.clone();
    let day = partition.resolve(context).await?;
    let done = hold::release(context, day).await?;
    Output::new(&json!({ "inbox": done.inbox, "day": day }), done.text)
}

/// Acknowledges what the flags name, or else the loss of the given days.
async fn acknowledge(context: &Context, options: &Acknowledge) -> Result<Output> {
    let (done, field, value) = if options.doubled {
        let done = acknowledge::doubled_messages(context).await?;
        (done, "doubled", json!(true))
    } else if options.clock {
        (acknowledge::clock(context).await?, "clock", json!(true))
    } else if options.policy {
        let done = acknowledge::policy_change(context).await?;
        (done, "policy", json!(true))
    } else if let Some(name) = options.publication.clone().map(Identifier) {
        let done = acknowledge::publication(context, &name).await?;
        (done, "publication", json!(name))
    } else if let Some(name) = options.index.clone().map(Identifier) {
        let done = acknowledge::index(context, &name).await?;
        (done, "index", json!(name))
    } else {
        let context = &mut context.clone();
        let mut days = Vec::new();
        for partition in &options.partitions {
            days.push(partition.resolve(context).await?);
        }
        let done = acknowledge::lost_partitions(context, &days).await?;
        (done, "days", json!(days))
    };
    Output::new(&json!({ "inbox": done.inbox, field: value }), done.text)
}

/// With `--json`, standard error has only JSON lines.
fn progress_printer(arguments: &Arguments) -> fn(&str) {
    if arguments.json {
        run::log_progress
    } else {
        adopt_dialog::print_progress
    }
}

async fn repair_and_run(context: &Context, arguments: &Arguments) -> Result<Output> {
    repair::repair(context).await?;
    let show_progress = progress_printer(arguments);
    show_progress(
        "the guard trigger is installed. Rebuilding the duplicate filter, which requires reading \
         all partitions of past days. If the disk is saturated, slowing the consumers down \
         shortens the rebuild.",
    );
    let run = run::run_after_repair(context, show_progress).await?;
    check_after_run(context, run, exit_code::of_repair).await
}

async fn pause(context: &Context, length: Duration, arguments: &Arguments) -> Result<Output> {
    let length = TimeDelta::from_std(length).unwrap_or(TimeDelta::MAX);
    // If the sum overflows, the end is `now`, which is refused because it is not in the future.
    let end_from_now = |now: DateTime<Utc>| now.checked_add_signed(length).unwrap_or(now);
    let mut paused = pause::pause(context, end_from_now).await?;
    if paused.run_active {
        progress_printer(arguments)(
            "waiting for the active maintenance run to end, because it may still send DDL \
             statements. The pause stays in force if you interrupt this command.",
        );
        pause::wait_for_run(context).await?;
        paused.run_active = false;
    }

    let mut json = json!({ "until": paused.until, "shortened_from": paused.shortened_from });
    if let Some(reason) = &paused.replaced_reason {
        json["replaced_reason"] = json!(reason);
    }
    Output::new(&json, paused.to_string())
}

async fn resume(context: &Context) -> Result<Output> {
    let was_paused = pause::resume(context).await?;
    let text = if was_paused {
        pause::HAS_RESUMED
    } else {
        "Maintenance was not paused."
    };
    Output::new(&json!({ "was_paused": was_paused }), text)
}

async fn find_message(context: &Context, key: &[String]) -> Result<Output> {
    let messages = message::find(context, key).await?;
    let text: String = messages.iter().map(texts::message).collect();
    Output::new(&messages, text)
}

async fn forget_message(context: &Context, key: &[String]) -> Result<Output> {
    let forgotten = message::forget(context, key).await?;
    Output::new(&forgotten, forgotten.to_string())
}

/// Executes the form of `inboxd adopt` that the flags choose: dry run, cancel, undo or adoption.
async fn adopt(context: &Context, options: &Adopt, arguments: &Arguments) -> Result<Output> {
    if options.dry_run {
        return show_adoption(context, options, arguments).await;
    }

    let mut context = context.clone();
    context.database.wait_log = Some(WaitLog::new(adopt_dialog::print_progress));
    let context = &context;
    if options.cancel {
        adopt_dialog::cancel_undo(context, options).await?;
        let run = run::run_after_repair(context, run::log_progress).await?;
        return check_after_run(context, run, exit_code::of_init).await;
    }
    if options.undo {
        return adopt_dialog::undo(context, options).await;
    }
    adopt_and_run(context, options).await
}

/// Executes `inboxd adopt --dry-run`. If the table is not ready, the text is returned as an error.
async fn show_adoption(
    context: &Context,
    options: &Adopt,
    arguments: &Arguments,
) -> Result<Output> {
    let output = adopt_dialog::dry_run(context, options).await?;
    let is_ready = output.exit_code == exit_code::SUCCESS;
    // JSON stays on standard output, so that a script can read the findings.
    ensure!(is_ready || arguments.json, "{}", output.text.trim_end());
    Ok(output)
}

async fn adopt_and_run(context: &Context, options: &Adopt) -> Result<Output> {
    let (adoption, plan) = adopt_dialog::ask_and_adopt(context, options).await?;
    let FinishedRun { record, session } = run::run(context).await?;
    let snapshot = check_and_record(context, session).await;

    let mut text = String::new();
    // For a table that was an inbox already, only the run has changed anything.
    if plan.is_done() {
        text.extend(plan.consequences.iter().map(|line| format!("{line}\n")));
    }
    text += &texts::run_in_brief(&record, &snapshot);
    text += &adopt_dialog::next_steps(&adoption, &snapshot);
    let exit_code = exit_code::of_adoption(&record, &snapshot);
    run_output(&record, &snapshot, text, exit_code)
}

async fn unmanage(context: &Context) -> Result<Output> {
    let unmanaged = unmanage::unmanage(context).await?;
    Output::new(&unmanaged, unmanaged.to_string())
}
