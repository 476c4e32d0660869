//! `inboxd adopt` on the command line: it explains, asks, and shows its progress.

use std::{io::IsTerminal, time::Duration};

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{
    arguments::Adopt,
    exit_code, log,
    print::{Output, print_note},
    printed_commands, texts,
};
use crate::service::{
    adopt::{
        Adoption, AdoptionPlan, AdoptionRequest, Readiness, Report, Undo, Undone, open_problems,
        step_progress,
    },
    commands::unmanage,
    format,
    health::Snapshot,
    inbox::{PartitionBy, QualifiedName},
    postgres::Database,
    run::{Context, control_schema},
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Assesses the adoption or its undo without applying it. The output has a failing exit code if the
/// table is not ready.
pub(super) async fn dry_run(context: &Context, options: &Adopt) -> Result<Output> {
    let mut session = context.database.connect().await?;
    let (mut output, is_ready) = if options.undo {
        let undo = prepare_undo(context, options);
        let mut report = undo.assess(&mut session).await?;
        let text = match undo.explain_ordinary_table(&mut session).await? {
            Some(note) if report.is_ready() => {
                report.notes.push(note.clone());
                note
            }
            _ => explain_undo(&undo.name, &report),
        };
        (Output::new(&report, text)?, report.is_ready())
    } else {
        let adoption = prepare_adoption(context, options);
        let plan = adoption.assess(&mut session).await?;
        log::warn_about_overridden_flags(&context.scope, &options.table.inbox);
        let text = explain_adoption(&adoption, &plan, options);
        (Output::new(&plan, text)?, plan.report.is_ready())
    };

    if !is_ready {
        output.exit_code = exit_code::ERROR;
    }
    Ok(output)
}

/// Adopts the table, and returns the plan with which it began. A run must follow, which creates its
/// next days.
///
/// An adoption can need several attempts. So it explains its changes only before it asks for
/// confirmation, or else once it has converted the table.
pub(super) async fn ask_and_adopt(
    context: &Context,
    options: &Adopt,
) -> Result<(Adoption, AdoptionPlan)> {
    let mut adoption = prepare_adoption(context, options);
    let plan = plan_adoption(&adoption).await?;
    let answer = readiness_text(&adoption, &plan) + "\n" + &plan.report.findings_text();
    if !plan.report.is_ready() {
        // The operator may accept a `*` with --ignore-statements, and must know all that it hides.
        if plan.is_watched && plan.report.may_be_ready() {
            print_note(&answer);
            if !options.yes {
                confirm("Observe the consumers, to find any further statements?".into()).await?;
            }
            let mut session = context.database.connect().await?;
            adoption
                .observe(&mut session, &plan, &print_progress)
                .await?;
            bail!(
                "{} was not adopted, for the reasons above",
                adoption.request.name
            );
        }
        bail!("{}", answer.trim_end());
    }

    let is_confirmed = options.yes || plan.is_done();
    if is_confirmed {
        // Without a watch, nothing else warns of a conflict target.
        let warning = if plan.is_watched {
            String::new()
        } else {
            consumer_change_text(&plan)
        };
        print_note(warning + &answer);
    } else {
        print_note(consumer_change_text(&plan) + &summarize(&adoption, &plan));
    }
    let name = &adoption.request.name;
    log::warn_about_overridden_flags(&context.scope, name);
    if !is_confirmed {
        confirm(format!("For more details, use --dry-run. Adopt {name}?")).await?;
    }

    let mut session = context.database.connect().await?;
    let pid = session.backend.pid;
    // The first plan is outdated if midnight has passed, or an empty table has received a row.
    let explain = |last_plan: &AdoptionPlan| {
        if options.yes {
            print_note(changes_text(last_plan));
        }
    };
    let work = adoption.apply(&mut session, &plan, print_progress, explain);
    with_step_progress(context, pid, work).await?;
    Ok((adoption, plan))
}

/// Plans in a session of its own, so that none stays open while the operator decides.
async fn plan_adoption(adoption: &Adoption) -> Result<AdoptionPlan> {
    let mut session = adoption.request.context.database.connect().await?;
    Ok(adoption.assess(&mut session).await?)
}

/// The last lines of a successful adoption.
pub(super) fn next_steps(adoption: &Adoption, snapshot: &Snapshot) -> String {
    let mut text = String::new();
    // A UUIDv7 inbox keeps its key and its columns, so it needs neither a restart nor an undo.
    let is_guarded = snapshot
        .inboxes
        .iter()
        .any(|inbox| inbox.partition_by == PartitionBy::InboxDay);
    if is_guarded {
        text += &format!(
            "Now restart one consumer and check that it commits a new message, because some \
             libraries read the table's definition only when they start.\n{}\n",
            adoption.recovery_advice(is_guarded)
        );
    }
    text + &texts::next_steps(&snapshot.inboxes, &adoption.request.context)
}

/// Undoes the adoption. It asks for confirmation only on a terminal, so scripts need no `--yes`.
pub(super) async fn undo(context: &Context, options: &Adopt) -> Result<Output> {
    let undo = prepare_undo(context, options);
    let name = &undo.name;
    control_schema::restore(&mut context.database.connect().await?, &context.stop).await?;

    print_progress("check whether all rows fit into one table");
    let report = undo.assess(&mut context.database.connect().await?).await?;
    let text = explain_undo(name, &report);
    ensure!(report.is_ready(), "{}", text.trim_end());
    // Without notes, there is nothing that the operator has to weigh, and so no question.
    if !report.notes.is_empty() {
        print_note(text);
        if !options.yes && std::io::stdin().is_terminal() {
            confirm(format!("Convert {name} back to an ordinary table?")).await?;
        }
    }

    let mut session = context.database.connect().await?;
    let pid = session.backend.pid;
    let undone = with_step_progress(context, pid, undo.apply(&mut session, print_progress)).await?;
    let mut json = json!(undone);
    json["inbox"] = json!(name);
    Output::new(&json, explain_undone(name, &undone))
}

/// Cancels an unfinished undo. A run must follow, which opens today again.
pub(super) async fn cancel_undo(context: &Context, options: &Adopt) -> Result<()> {
    let undo = prepare_undo(context, options);
    let mut session = context.database.connect().await?;
    Ok(undo.cancel(&mut session).await?)
}

fn prepare_adoption(context: &Context, options: &Adopt) -> Adoption {
    let name = options.table.inbox.clone();
    let request = AdoptionRequest {
        invocation: printed_commands::invocation(&context.database),
        settings: context.scope.settings_for(&name),
        name,
        key: options.key.clone(),
        lock_timeout: options.lock_timeout,
        are_subscribers_ready: options.subscribers_ready,
        ignores_statements: options.ignore_statements,
        accepts_differences: options.accept_differences,
        watch: options.watch,
        context: context.clone(),
    };
    Adoption {
        request,
        began_at: None,
    }
}

fn prepare_undo(context: &Context, options: &Adopt) -> Undo {
    Undo {
        context: context.clone(),
        name: options.table.inbox.clone(),
        lock_timeout: options.lock_timeout,
        accepts_moves: options.accept_moves,
        accepts_differences: options.accept_differences,
    }
}

/// Says whether the table is ready and what is still unchecked, and lists the findings and the
/// changes.
fn summarize(adoption: &Adoption, plan: &AdoptionPlan) -> String {
    let mut text = readiness_text(adoption, plan);
    if let Some(watch) = &plan.watch {
        text += &format!("\n\n{watch}");
    }
    format!(
        "{text}\n{}{}",
        plan.report.findings_text(),
        changes_text(plan)
    )
}

/// What the adoption changes, now and later.
fn changes_text(plan: &AdoptionPlan) -> String {
    let mut text = format::bullets("What changes", &plan.consequences);
    if let Some(forecast) = &plan.forecast {
        text += &format::bullets("Forecast for an adoption today", &forecast.explanation);
    }
    text
}

fn readiness_text(adoption: &Adoption, plan: &AdoptionPlan) -> String {
    let name = &adoption.request.name;
    let key = format::tuple(&plan.key);
    if plan.is_done() {
        return format!("{name} is already an inbox. Its message key is {key}.");
    }

    let mut text = match plan.report.readiness {
        Readiness::Ready => {
            format!("The definition of {name} allows its conversion into an inbox.")
        }
        Readiness::ReadyAfterChanges => {
            format!("{name} cannot be converted into an inbox until you make the changes below.")
        }
        Readiness::Refused => {
            format!("{name} cannot be converted into an inbox, for the reasons listed below.")
        }
    };
    if !plan.key.is_empty() {
        text += &format!(
            " The table's message key is {key}, and its size with indexes is {}.",
            format::bytes(plan.bytes)
        );
    }
    text
}

/// The opening paragraph of an adoption and of its dry run. Empty if consumers need no change.
fn consumer_change_text(plan: &AdoptionPlan) -> String {
    match &plan.consumer_change {
        Some(change) => format!("{change}\n\n"),
        None => String::new(),
    }
}

/// The text of the dry run: the change for consumers, the recommendation, the summary, the notes
/// and the steps.
fn explain_adoption(adoption: &Adoption, plan: &AdoptionPlan, options: &Adopt) -> String {
    let mut text = consumer_change_text(plan);
    if let Some(worth) = &plan.worth {
        text += &format!("Recommendation: {}\n\n", worth.headline());
    }
    text += &summarize(adoption, plan);
    text += &plan.report.notes_text();

    if let Some(worth) = &plan.worth {
        text += &format::bullets("Reasons for the recommendation", &worth.reasons);
    }

    let shows_steps = plan.report.is_ready() || options.sql;
    if shows_steps && !plan.steps.is_empty() {
        text += &explain_steps(plan, options);
    }
    text
}

fn explain_steps(plan: &AdoptionPlan, options: &Adopt) -> String {
    let mut text = String::from(printed_commands::STEPS_HEADING);
    for (index, step) in plan.steps.iter().enumerate() {
        text += &format!("  {}.  {}", index + 1, step.title);
        if step.is_exclusive {
            text += &format!(
                " (inserts wait for up to {} ms per attempt)",
                options.lock_timeout.as_millis()
            );
        }
        text += "\n";
        if options.sql {
            text += &format!("\n{}\n", step.script);
        }
    }
    text
}

fn explain_undo(name: &QualifiedName, report: &Report) -> String {
    let answer = match report.readiness {
        Readiness::Ready => "is ready to be converted back to an ordinary table",
        Readiness::ReadyAfterChanges => {
            "can be converted back to an ordinary table only after these changes"
        }
        Readiness::Refused => "cannot be converted back to an ordinary table",
    };
    format!("{name} {answer}.\n{report}")
}

fn explain_undone(name: &QualifiedName, undone: &Undone) -> String {
    let saved_rows = unmanage::describe_saved_rows(&undone.saved_rows);
    if !undone.has_changed {
        return format!("{name} is not an inbox, so there is no adoption to undo.{saved_rows}");
    }

    let mut text = format!(
        "{name} is an ordinary table. inboxd no longer removes its old rows, so start your \
         cleanup job again. If the database has no other inbox, stop `inboxd serve`. See \
         docs/removing.md for details.{saved_rows}"
    );
    if let Some(change) = &undone.consumer_change {
        text += &format!("\n{change}");
    }
    if !undone.differences.is_empty() {
        text += "\nYou have accepted these differences:";
    }
    for difference in &undone.differences {
        text += &format!("\n  - {difference}");
    }
    if let Some(command) = &undone.adopt_again {
        text += &unmanage::describe_way_back(command);
    }
    text + &open_problems::describe(&undone.problems, "\nWARNING ")
}

pub(super) fn print_progress(text: &str) {
    print_note(format!("inboxd: {text}"));
}

/// Asks on standard error, and fails unless the answer is yes.
async fn confirm(question: String) -> Result<()> {
    eprint!("{} [y/N] ", format::one_line(question));
    let mut answer = String::new();
    BufReader::new(tokio::io::stdin())
        .read_line(&mut answer)
        .await?;

    let is_yes = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    ensure!(
        is_yes,
        "nothing was changed. To continue without being asked for confirmation, add --yes"
    );
    Ok(())
}

/// Awaits `work`, and meanwhile prints the progress of the long statements of its session `pid`.
async fn with_step_progress<T>(context: &Context, pid: i32, work: impl Future<Output = T>) -> T {
    let progress = tokio::spawn(poll_step_progress(context.database.clone(), pid));
    let result = work.await;
    progress.abort();
    result
}

async fn poll_step_progress(database: Database, pid: i32) {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        // An error only costs a line of progress, and must not stop the work.
        if let Ok(mut session) = database.connect().await
            && let Ok(Some(work)) = step_progress(&mut session, pid).await
        {
            print_progress(&format!("  {work}"));
        }
    }
}
