//! `inboxd adopt` on the command line: it explains, asks, and shows its progress.

use std::{fmt::Write, process::ExitCode, time::Duration};

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{arguments::Adopt, commands::Context, print_note};
use crate::{
    adopt::{Adoption, AdoptionPlan, index_progress},
    format,
    inbox::QualifiedName,
    postgres::{Session, catalog},
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn adopt(mut context: Context<'_>, options: &Adopt) -> Result<ExitCode> {
    let name = choose_table(&context).await?;
    context.replica.only = Some(name.clone());
    let adoption = Adoption {
        settings: context.replica.settings(&name),
        name,
        key: options.key.clone(),
        lock_timeout: options.lock_timeout,
        are_subscribers_ready: options.subscribers_ready,
        audit: context.replica.audit.clone(),
    };
    if options.undo {
        adoption.undo(context.database.connect().await?).await?;
        let text = format!(
            "{} is as it was before the adoption. Start your cleanup job again. If the database \
             has no other inbox, stop `inboxd serve`: see docs/adopting.md.",
            adoption.name
        );
        context.print(&json!({ "inbox": adoption.name }), text)?;
        return Ok(ExitCode::SUCCESS);
    }

    let plan = adoption
        .plan(&mut context.database.connect().await?)
        .await?;
    let explanation = explain(&adoption, &plan, options.sql);
    if options.dry_run {
        context.print(&plan, explanation)?;
        return Ok(ExitCode::SUCCESS);
    }
    print_note(explanation);
    if !options.yes && !plan.steps.is_empty() {
        confirm(&adoption.name).await?;
    }
    let session = context.database.connect().await?;
    let progress = tokio::spawn(show_progress(context.database.connect().await?));
    let result = adoption
        .apply(session, |title| print_note(format!("inboxd: {title}")))
        .await;
    progress.abort();
    result?;
    let exit_code = context.run().await?;
    print_note("\nKeep the inbox ready with `inboxd serve`.");
    Ok(exit_code)
}

async fn choose_table(context: &Context<'_>) -> Result<QualifiedName> {
    match &context.replica.named_tables()[..] {
        [name] => Ok(name.clone()),
        [] => {
            let name = QualifiedName::default_inbox();
            let table = catalog::find_table(&mut context.database.connect().await?, &name).await?;
            ensure!(
                table.is_some(),
                "there is no table {name}: name yours with --inbox"
            );
            Ok(name)
        }
        _ => bail!("the settings name several tables: add --inbox"),
    }
}

fn explain(adoption: &Adoption, plan: &AdoptionPlan, with_sql: bool) -> String {
    let (name, key) = (&adoption.name, format::tuple(&plan.key));
    if plan.steps.is_empty() {
        return format!("{name} is already an inbox. Its key is {key}.");
    }
    let mut text = format!(
        "{name} ({} without indexes) can be adopted. Its key is {key}.\n",
        format::bytes(plan.bytes)
    );
    if let Some(worth) = &plan.worth {
        let _ = writeln!(text, "\nIs it worth it? {}", worth.answer);
        text.extend(worth.reasons.iter().map(|reason| format!("  - {reason}\n")));
    }
    text += "\nBefore you go on:\n";
    text.extend(
        plan.warnings
            .iter()
            .map(|warning| format!("  - {warning}\n")),
    );
    text += "\nSteps:\n";
    let wait = format!(
        " (inserts wait up to {} ms)",
        adoption.lock_timeout.as_millis()
    );
    for (number, step) in (1..).zip(&plan.steps) {
        let _ = writeln!(
            text,
            "  {number}. {}{}",
            step.title,
            if step.is_exclusive { &wait } else { "" }
        );
        if with_sql {
            let _ = writeln!(text, "\n{}", step.script);
        }
    }
    text
}

async fn confirm(name: &QualifiedName) -> Result<()> {
    eprint!("Adopt {name}? [y/N] ");
    let mut answer = String::new();
    BufReader::new(tokio::io::stdin())
        .read_line(&mut answer)
        .await?;
    let is_yes = ["y", "yes"].contains(&answer.trim().to_lowercase().as_str());
    ensure!(
        is_yes,
        "nothing was changed. Add --yes to adopt without this question"
    );
    Ok(())
}

async fn show_progress(mut session: Session) {
    for count in 1.. {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let index = index_progress(&mut session).await.ok().flatten();
        let seconds = (PROGRESS_INTERVAL * count).as_secs();
        let work = index.as_deref().unwrap_or("still working");
        print_note(format!("inboxd:   {seconds} s, {work}"));
    }
}
