//! The commands: each calls `maintenance` or `health`, and prints the result.

use std::process::ExitCode;

use anyhow::Result;
use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{
    arguments::{self, Acknowledge, Choice, OnDay},
    exit_code, output, print_json, print_note, print_text,
};
use crate::{
    commands::{
        acknowledge::{acknowledge, acknowledge_publication},
        hold, init, message, pause,
        preview::preview,
        repair::repair,
        unmanage::unmanage,
    },
    format,
    health::{Snapshot, check::check_once, history::Sighting},
    inbox::{Identifier, Replica},
    inspect::Inbox,
    postgres::{
        Database, Session, Store,
        store::{events::Selection, runs::RunRecord},
    },
    run::{self, observe},
};

/// What all commands need.
pub(super) struct Context<'a> {
    pub(super) database: Database,
    pub(super) replica: Replica,
    pub(super) json: bool,
    pub(super) stop: &'a CancellationToken,
}

impl Context<'_> {
    pub(super) async fn init(&self, dry_run: bool) -> Result<ExitCode> {
        let mut session = self.database.connect().await?;
        if dry_run {
            let setups = init::plan(&mut session, &self.replica).await?;
            self.print(&setups, output::setups(&setups))?;
            return Ok(ExitCode::SUCCESS);
        }
        let created = init::init(session, &self.replica, self.stop).await?;
        let code = self.run().await?;
        if let Some(inbox) = created.first().filter(|_| !self.json) {
            print_text(&output::first_insert(inbox))?;
        }
        Ok(code)
    }

    pub(super) async fn run(&self) -> Result<ExitCode> {
        let (record, snapshot) = self.run_and_report().await?;
        Ok(exit_code::of_run(&record, &snapshot))
    }

    pub(super) async fn repair(mut self, choice: &Choice) -> Result<ExitCode> {
        self.replica.only.clone_from(&choice.inbox);
        let (name, audit) = (choice.inbox.as_ref(), &self.replica.audit);
        repair(
            &mut self.database.connect().await?,
            &self.replica,
            name,
            audit,
        )
        .await?;
        if !self.json {
            print_note("inboxd: the guard is installed. Building the filter reads all days.");
        }
        let (record, snapshot) = self.run_and_report().await?;
        Ok(exit_code::of_repair(&record, &snapshot))
    }

    async fn run_and_report(&self) -> Result<(RunRecord, Snapshot)> {
        let record = run::run(&self.database, &self.replica, self.stop).await?;
        let snapshot = check_once(&self.database, &self.replica).await;
        if !snapshot.stale {
            let mut session = self.database.connect().await?;
            Sighting::of(&snapshot)
                .record(&mut session, &self.replica)
                .await?;
        }
        let text = output::run(&record, &snapshot);
        self.print(&json!({ "run": record, "status": snapshot }), text)?;
        Ok((record, snapshot))
    }

    pub(super) async fn status(&self) -> Result<ExitCode> {
        let snapshot = check_once(&self.database, &self.replica).await;
        self.print(&snapshot, output::status(&snapshot))?;
        Ok(exit_code::of_status(snapshot.status))
    }

    pub(super) async fn history(&self, options: &arguments::History) -> Result<()> {
        let selection = Selection {
            inbox: options.inbox.clone(),
            before: None,
            limit: options.limit,
        };
        let mut session = self.database.connect().await?;
        let events = Store::open(&mut session).await?.events(&selection).await?;
        self.print(&events, output::history(&events))
    }

    pub(super) async fn plan(mut self, options: &arguments::Plan) -> Result<()> {
        // `--ahead` is for this plan alone, so its script does not store it.
        let ahead = self
            .replica
            .layers
            .last_mut()
            .and_then(|flags| flags.settings.ahead.take());
        let observation = observe(&mut self.database.connect().await?, &self.replica).await?;
        for misfit in &observation.misfits {
            tracing::warn!("nothing is planned for {}: {}", misfit.name, misfit.defect);
        }
        let steps = preview(&observation, options.days, ahead);
        let text = if options.sql {
            output::sql(&steps)
        } else {
            output::plan(&steps)
        };
        self.print(&steps, text)
    }

    pub(super) async fn hold(&self, OnDay { day, choice }: &OnDay) -> Result<()> {
        let (mut session, inbox) = self.choose(choice).await?;
        hold::hold(&mut session, &inbox, *day, &self.replica.audit).await?;
        let name = inbox.name();
        let text = format!(
            "{day} of {name} is kept. A message that is delivered again may move from it to today."
        );
        self.print(&json!({ "inbox": name, "day": day }), text)
    }

    pub(super) async fn release(&self, OnDay { day, choice }: &OnDay) -> Result<()> {
        let (mut session, inbox) = self.choose(choice).await?;
        hold::release(&mut session, &inbox, *day, &self.replica.audit).await?;
        let text = format!("{day} of {} may expire.", inbox.name());
        self.print(&json!({ "inbox": inbox.name(), "day": day }), text)
    }

    pub(super) async fn acknowledge(&self, options: &Acknowledge) -> Result<()> {
        let (mut session, inbox) = self.choose(&options.choice).await?;
        if let Some(publication) = options.publication.clone().map(Identifier) {
            let name = inbox.name().clone();
            acknowledge_publication(&mut session, inbox, &publication, &self.replica.audit).await?;
            let text = format!("The publication {publication} is no longer a warning for {name}.");
            return self.print(&json!({ "inbox": name, "publication": publication }), text);
        }
        let days = &options.days;
        acknowledge(&mut session, &inbox, days, &self.replica.audit).await?;
        let text = format!(
            "The loss of {} in {} is accepted.",
            format::list(days),
            inbox.name()
        );
        self.print(&json!({ "inbox": inbox.name(), "days": days }), text)
    }

    pub(super) async fn pause(&self, options: &arguments::Pause) -> Result<()> {
        let mut session = self.database.connect().await?;
        let observation = observe(&mut session, &self.replica).await?;
        let length = TimeDelta::from_std(options.length).unwrap_or(TimeDelta::MAX);
        let until = observation
            .now
            .checked_add_signed(length)
            .unwrap_or(DateTime::<Utc>::MAX_UTC);
        pause::pause(&mut session, &observation, until, &self.replica.audit).await?;
        let text = format!(
            "Maintenance is paused until {}. Inserts go on.",
            format::time(until)
        );
        self.print(&json!({ "until": until }), text)
    }

    pub(super) async fn resume(&self) -> Result<()> {
        let was_paused =
            pause::resume(&mut self.database.connect().await?, &self.replica.audit).await?;
        let text = if was_paused {
            "Maintenance is resumed."
        } else {
            "Maintenance was not paused."
        };
        self.print(&json!({ "was_paused": was_paused }), text)
    }

    pub(super) async fn message(&self, options: &arguments::Message) -> Result<()> {
        let mut session = self.database.connect().await?;
        let observation = observe(&mut session, &self.replica).await?;
        let search = message::Search {
            key: options.key.clone(),
            inbox: options.choice.inbox.clone(),
        };
        if !options.forget {
            let messages = message::find(&mut session, observation, &search).await?;
            return self.print(
                &messages,
                String::from_iter(messages.iter().map(output::message)),
            );
        }
        let inbox =
            message::forget(&mut session, observation, &search, &self.replica.audit).await?;
        let text = format!("{inbox} has forgotten the message: its next delivery is processed.");
        self.print(&json!({ "inbox": inbox, "forgotten": search.key }), text)
    }

    pub(super) async fn unmanage(&self, choice: &Choice) -> Result<()> {
        let mut session = self.database.connect().await?;
        let name = unmanage(
            &mut session,
            &self.replica,
            choice.inbox.as_ref(),
            &self.replica.audit,
        )
        .await?;
        let text = format!("inboxd no longer manages {name}. Remove any settings that name it.");
        self.print(&json!({ "inbox": name }), text)
    }

    /// Prints a result: the value with `--json`, otherwise the text.
    pub(super) fn print(&self, value: &impl Serialize, text: impl AsRef<str>) -> Result<()> {
        if self.json {
            print_json(value)
        } else {
            print_text(text.as_ref())
        }
    }

    /// The inbox that `--inbox` names, or the only one.
    async fn choose(&self, choice: &Choice) -> Result<(Session, Inbox)> {
        let mut session = self.database.connect().await?;
        let inbox = observe(&mut session, &self.replica)
            .await?
            .choose(choice.inbox.as_ref())?;
        Ok((session, inbox))
    }
}
