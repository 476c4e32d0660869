//! Loads the configuration, and calls the command that the arguments name.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use tokio_util::sync::CancellationToken;

use super::{
    adopt::adopt,
    arguments::{Arguments, Command},
    commands::Context,
    embedded::Embedded,
    first_start, log, manual, output, print_note, sample_messages,
};
use crate::{
    config::{Config, Environment},
    inbox::{Audit, QualifiedName, Replica, ReplicaKind},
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
    let command = &arguments.command;
    let file = arguments.config.as_deref();
    let config = Config::load(file, &Environment::of_process(), &command.flags())?;
    log::start(arguments, &config)?;
    let replica = replica(arguments, &config);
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
        json: arguments.json,
        stop,
    };
    match command {
        Command::Init(options) => return context.init(options.dry_run).await,
        Command::Run(_) => return context.run().await,
        Command::Repair(choice) => return context.repair(choice).await,
        Command::Status => return context.status().await,
        Command::Adopt(options) => return adopt(context, options).await,
        Command::Serve(options) if options.init => {
            first_start::serve(config, context.database, context.replica, stop).await?
        }
        Command::Serve(_) => server::serve(config, context.database, context.replica, stop).await?,
        Command::History(options) => context.history(options).await?,
        Command::Plan(options) => context.plan(options).await?,
        Command::Hold(day) => context.hold(day).await?,
        Command::Release(day) => context.release(day).await?,
        Command::Acknowledge(options) => context.acknowledge(options).await?,
        Command::Pause(options) => context.pause(options).await?,
        Command::Resume => context.resume().await?,
        Command::Message(options) => context.message(options).await?,
        Command::Unmanage(choice) => context.unmanage(choice).await?,
        Command::Completions { .. } | Command::Manual { .. } => unreachable!("needs no database"),
    }
    Ok(ExitCode::SUCCESS)
}

/// A service maintains all inboxes in its own name. Other commands act for the user.
fn replica(arguments: &Arguments, config: &Config) -> Replica {
    let layers = config.layers.clone();
    let kind = match arguments.command {
        Command::Serve(_) => return Replica::new(ReplicaKind::Service, layers),
        Command::Run(_) => ReplicaKind::Job,
        _ => ReplicaKind::Operator,
    };
    Replica {
        only: arguments.command.flags().table,
        audit: Audit {
            actor: user_name(),
            reason: arguments.reason.clone().unwrap_or_default(),
        },
        ..Replica::new(kind, layers)
    }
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
        first_start::set_up(database.connect().await?, &database, &replica, stop).await?;
        let inbox = replica
            .named_tables()
            .pop()
            .unwrap_or_else(QualifiedName::default_inbox);
        print_note(output::first_look(&postgres, &inbox, config.http.listen));
        tokio::select! {
            result = server::serve(config, database.clone(), replica, stop) => result,
            never = sample_messages::send(&database, &inbox), if with_samples => match never {},
        }
    };
    let result = serve.await;
    postgres.stop().await?;
    result.map(|()| ExitCode::SUCCESS)
}
