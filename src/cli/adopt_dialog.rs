//! `inboxd adopt` on the command line: it explains, asks, and shows its progress.

use std::{fmt::Write, time::Duration};

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{
    arguments::Adopt,
    print::{Output, print_note},
};
use crate::{
    adopt::{Adoption, AdoptionPlan, index_progress},
    format,
    inbox::QualifiedName,
    postgres::{Session, catalog},
    run::Context,
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn dry_run(context: &Context, options: &Adopt) -> Result<Output> {
    let adoption = adoption(context, options).await?;
    let plan = adoption
        .plan(&mut context.database.connect().await?)
        .await?;
    Output::new(&plan, explain(&adoption, &plan, options.sql))
}

/// Returns the context for the run that must follow, which is limited to the new inbox.
pub(super) async fn ask_and_adopt(context: &Context, options: &Adopt) -> Result<Context> {
    let adoption = adoption(context, options).await?;
    let plan = adoption
        .plan(&mut context.database.connect().await?)
        .await?;
    print_note(explain(&adoption, &plan, false));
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
    Ok(context.clone().limited_to(Some(adoption.name)))
}

pub(super) async fn undo(context: &Context, options: &Adopt) -> Result<Output> {
    let adoption = adoption(context, options).await?;
    adoption.undo(context.database.connect().await?).await?;
    let text = format!(
        "{} is as it was before the adoption. Start your cleanup job again. If the database has no \
         other inbox, stop `inboxd serve`: see docs/adopting.md.",
        adoption.name
    );
    Output::new(&json!({ "inbox": adoption.name }), text)
}

/// The adoption of the one table that the settings name, or else of `public.inbox`.
async fn adoption(context: &Context, options: &Adopt) -> Result<Adoption> {
    let name = match &context.scope.named_tables()[..] {
        [name] => name.clone(),
        [] => {
            let name = QualifiedName::default_inbox();
            let table = catalog::find_table(&mut context.database.connect().await?, &name).await?;
            ensure!(
                table.is_some(),
                "there is no table {name}: name yours with --inbox"
            );
            name
        }
        _ => bail!("the settings name several tables: add --inbox"),
    };
    Ok(Adoption {
        settings: context.scope.settings_for(&name),
        name,
        key: options.key.clone(),
        lock_timeout: options.lock_timeout,
        are_subscribers_ready: options.subscribers_ready,
        context: context.clone(),
    })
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
