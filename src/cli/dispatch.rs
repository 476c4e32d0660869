//! Loads the configuration, and calls the command that the arguments name.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use tokio_util::sync::CancellationToken;

use super::{
    adopt::adopt,
    arguments::{Arguments, Command},
    commands::Context,
    embedded::Embedded,
    first_start, log, manual, output, sample_messages,
};
use crate::{
    config::{Config, Environment},
    inbox::{Audit, QualifiedName, Replica, ReplicaKind},
    maintenance::{hold, init, run::run},
    postgres::Database,
    server,
};

/// Executes a command. After `stop` no further step begins.
pub(super) async fn execute(arguments: &Arguments, stop: &CancellationToken) -> Result<ExitCode> {
    match &arguments.command {
        Command::Completions { shell } => manual::print_completions(*shell)?,
        Command::Manual { folder } => manual::write_pages(folder)?,
        _ => return on_database(arguments, stop).await,
    }
    Ok(ExitCode::SUCCESS)
}

async fn on_database(arguments: &Arguments, stop: &CancellationToken) -> Result<ExitCode> {
    let Arguments {
        config,
        json,
        reason,
        command,
    } = arguments;
    let flags = command.flags();
    let config = Config::load(config.as_deref(), &Environment::of_process(), &flags)?;
    log::start(arguments, &config)?;
    let (kind, only) = match command {
        Command::Serve(_) => (ReplicaKind::Service, None),
        Command::Run(_) => (ReplicaKind::Job, flags.table),
        _ => (ReplicaKind::Operator, flags.table),
    };
    let mut replica = Replica {
        only,
        ..Replica::new(kind, config.layers.clone())
    };
    if kind != ReplicaKind::Service {
        replica.audit = Audit {
            actor: user_name(),
            reason: reason.clone().unwrap_or_default(),
        };
    }
    if let Command::Serve(options) = command
        && options.embedded
    {
        return serve_embedded(config, replica, options.sample_messages, stop).await;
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
        Command::Adopt(options) => return adopt(context, options).await,
        Command::Serve(options) if options.init => {
            first_start::serve(config, context.database, context.replica, stop).await?
        }
        Command::Serve(_) => server::serve(config, context.database, context.replica, stop).await?,
        Command::History(options) => context.history(options).await?,
        Command::Plan(options) => context.plan(options).await?,
        Command::Hold(day) => {
            let result = "is kept. A message that is delivered again may move from it to today";
            context.on_day(day, hold::hold, result).await?;
        }
        Command::Release(day) => context.on_day(day, hold::release, "may expire").await?,
        Command::Acknowledge(days) => context.acknowledge(days).await?,
        Command::Pause(options) => context.pause(options).await?,
        Command::Resume => context.resume().await?,
        Command::Message(options) => context.message(options).await?,
        Command::Unmanage(choice) => context.unmanage(choice).await?,
        Command::Completions { .. } | Command::Manual { .. } => unreachable!("needs no database"),
    }
    Ok(ExitCode::SUCCESS)
}

fn user_name() -> String {
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    user.unwrap_or_else(|_| "command line".into())
}

/// Serves with a private PostgreSQL, whose inboxes accept messages before the service starts.
async fn serve_embedded(
    config: Config,
    replica: Replica,
    with_samples: bool,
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
        tokio::select! {
            result = server::serve(config, database.clone(), replica, stop) => result,
            never = sample_messages::send(&database, &inbox), if with_samples => match never {},
        }
    };
    let result = serve.await;
    postgres.stop().await?;
    result.map(|()| ExitCode::SUCCESS)
}
