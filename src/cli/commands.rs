//! The commands: each calls `maintenance` or `health`, and prints the result.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use chrono::{DateTime, TimeDelta, Utc};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    arguments::{self, Arguments, Choice, Command, OnDay},
    embedded::Embedded,
    exit_code, output, print,
};
use crate::{
    config::{Config, Environment},
    format,
    health::check::check_once,
    inbox::{Day, Inbox, QualifiedName, Replica, ReplicaKind},
    maintenance::{
        CommandError, acknowledge::acknowledge, hold, init, message, observe, pause,
        preview::preview, run::run, unmanage::unmanage,
    },
    postgres::{Database, Session, store::events::Audit},
    server,
};

/// What all commands need.
pub(super) struct Context<'a> {
    pub(super) database: Database,
    pub(super) replica: Replica,
    pub(super) json: bool,
    stop: &'a CancellationToken,
}

/// Executes a command. After `stop` no further step begins.
pub(super) async fn execute(arguments: &Arguments, stop: &CancellationToken) -> Result<ExitCode> {
    let Arguments {
        config,
        json,
        command,
    } = arguments;
    let flags = command.flags();
    let config = Config::load(config.as_deref(), &Environment::of_process(), &flags)?;
    let (kind, only) = match command {
        Command::Serve(_) => (ReplicaKind::Service, None),
        Command::Run(_) => (ReplicaKind::Job, flags.table),
        _ => (ReplicaKind::Operator, flags.table),
    };
    let replica = Replica {
        id: Uuid::new_v4(),
        kind,
        layers: config.layers.clone(),
        only,
    };
    if matches!(command, Command::Serve(options) if options.embedded) {
        return serve_embedded(config, replica, stop).await;
    }
    let missing =
        "no database is configured: set DATABASE_URL=postgres://user:password@host/database";
    let database = Database::new(config.database.clone().context(missing)?);
    let context = Context {
        database,
        replica,
        json: *json,
        stop,
    };
    match command {
        Command::Init(options) => return context.init(options.dry_run).await,
        Command::Run(_) => return context.run().await,
        Command::Status => return context.status().await,
        Command::Adopt(options) => return super::adopt::adopt(context, options).await,
        Command::Serve(_) => server::serve(config, context.database, context.replica, stop).await?,
        Command::Plan(options) => context.plan(options).await?,
        Command::Hold(day) => {
            let result = "is kept. A message that is delivered again may move from it to today";
            context.on_day(day, hold::hold, result).await?;
        }
        Command::Release(day) => context.on_day(day, hold::release, "may expire").await?,
        Command::Acknowledge(day) => {
            context
                .on_day(day, acknowledge, "is accepted as lost")
                .await?
        }
        Command::Pause(options) => context.pause(options).await?,
        Command::Resume => context.resume().await?,
        Command::Message(options) => context.message(options).await?,
        Command::Unmanage(choice) => context.unmanage(choice).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Serves with a private PostgreSQL, whose inboxes accept messages before the service starts.
async fn serve_embedded(
    config: Config,
    replica: Replica,
    stop: &CancellationToken,
) -> Result<ExitCode> {
    let postgres = Embedded::start().await?;
    let serve = async {
        let database = Database::new(postgres.connection_string()?);
        let operator = Replica {
            kind: ReplicaKind::Operator,
            ..replica.clone()
        };
        init::init(database.connect().await?, &operator, stop).await?;
        run(&database, &operator, stop).await?;
        let inbox = replica
            .named_tables()
            .pop()
            .unwrap_or_else(QualifiedName::default_inbox);
        eprintln!(
            "{}",
            output::first_look(&postgres, &inbox, config.http.listen)
        );
        server::serve(config, database, replica, stop).await
    };
    let result = serve.await;
    postgres.stop().await?;
    result.map(|()| ExitCode::SUCCESS)
}

impl Context<'_> {
    async fn init(&self, dry_run: bool) -> Result<ExitCode> {
        let mut session = self.database.connect().await?;
        if dry_run {
            let setups = init::plan(&mut session, &self.replica).await?;
            print(self.json, &setups, output::setups(&setups))?;
            return Ok(ExitCode::SUCCESS);
        }
        let created = init::init(session, &self.replica, self.stop).await?;
        let code = self.run().await?;
        if let Some(inbox) = created.first().filter(|_| !self.json) {
            print(false, &(), output::first_insert(inbox))?;
        }
        Ok(code)
    }

    pub(super) async fn run(&self) -> Result<ExitCode> {
        let record = run(&self.database, &self.replica, self.stop).await?;
        let snapshot = check_once(&self.database, &self.replica).await;
        let text = output::run(&record) + &output::status(&snapshot);
        print(
            self.json,
            &json!({ "run": record, "status": snapshot }),
            text,
        )?;
        Ok(exit_code::of_run(&record, &snapshot))
    }

    async fn status(&self) -> Result<ExitCode> {
        let snapshot = check_once(&self.database, &self.replica).await;
        print(self.json, &snapshot, output::status(&snapshot))?;
        Ok(exit_code::of_status(snapshot.status))
    }

    async fn plan(mut self, options: &arguments::Plan) -> Result<()> {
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
        print(
            self.json,
            &steps,
            if options.sql {
                output::sql(&steps)
            } else {
                output::plan(&steps)
            },
        )
    }

    async fn on_day(
        &self,
        OnDay {
            day,
            reason,
            choice,
        }: &OnDay,
        command: impl AsyncFn(&mut Session, &Inbox, Day, &Audit) -> Result<(), CommandError>,
        result: &str,
    ) -> Result<()> {
        let (mut session, inbox) = self.choose(choice).await?;
        command(&mut session, &inbox, *day, &audit(reason)).await?;
        let name = inbox.name();
        print(
            self.json,
            &json!({ "inbox": name, "day": day }),
            format!("{day} of {name} {result}."),
        )
    }

    async fn pause(&self, options: &arguments::Pause) -> Result<()> {
        let mut session = self.database.connect().await?;
        let observation = observe(&mut session, &self.replica).await?;
        let length = TimeDelta::from_std(options.length).unwrap_or(TimeDelta::MAX);
        let until = observation
            .now
            .checked_add_signed(length)
            .unwrap_or(DateTime::<Utc>::MAX_UTC);
        pause::pause(&mut session, &observation, until, &audit(&options.reason)).await?;
        let text = format!(
            "Maintenance is paused until {}. Inserts go on.",
            format::time(until)
        );
        print(self.json, &json!({ "until": until }), text)
    }

    async fn resume(&self) -> Result<()> {
        let was_paused = pause::resume(&mut self.database.connect().await?, &audit("")).await?;
        let text = if was_paused {
            "Maintenance is resumed."
        } else {
            "Maintenance was not paused."
        };
        print(self.json, &json!({ "was_paused": was_paused }), text)
    }

    async fn message(&self, options: &arguments::Message) -> Result<()> {
        let mut session = self.database.connect().await?;
        let observation = observe(&mut session, &self.replica).await?;
        let search = message::Search {
            key: options.key.clone(),
            inbox: options.choice.inbox.clone(),
        };
        let Some(reason) = &options.reason else {
            let messages = message::find(&mut session, observation, &search).await?;
            return print(
                self.json,
                &messages,
                String::from_iter(messages.iter().map(output::message)),
            );
        };
        let inbox = message::forget(&mut session, observation, &search, &audit(reason)).await?;
        let text = format!("{inbox} has forgotten the message: its next delivery is processed.");
        print(
            self.json,
            &json!({ "inbox": inbox, "forgotten": search.key }),
            text,
        )
    }

    async fn unmanage(&self, choice: &Choice) -> Result<()> {
        let mut session = self.database.connect().await?;
        let name = unmanage(
            &mut session,
            &self.replica,
            choice.inbox.as_ref(),
            &audit(""),
        )
        .await?;
        let text = format!("inboxd no longer manages {name}. Remove any settings that name it.");
        print(self.json, &json!({ "inbox": name }), text)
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

fn audit(reason: &str) -> Audit {
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    Audit {
        actor: user.unwrap_or_else(|_| "command line".into()),
        reason: reason.into(),
    }
}
