//! Loads the configuration, calls the command that the arguments name, and prints its result.

use anyhow::{Context as _, Result};
use tokio_util::sync::CancellationToken;

use super::{
    arguments::{Arguments, Command, Serve},
    embedded::Embedded,
    exit_code, first_start, inbox_commands, log, manual,
    print::{Output, print_text},
};
use crate::{
    adopt,
    config::{Config, Variables},
    error::{Error, ErrorKind},
    inbox::Scope,
    postgres::{Audit, ConnectionString, Database},
    run::Context,
    server,
};

const NO_DATABASE: &str =
    "no database is configured: set DATABASE_URL=postgres://user:password@host/database";

/// Executes the command and returns its exit code. Once `stop` is cancelled, no new step begins.
pub(super) async fn execute(arguments: &Arguments, stop: &CancellationToken) -> Result<u8> {
    let command = &arguments.command;
    match command {
        Command::Completions { shell } => manual::print_completions(*shell)?,
        Command::Manual { folder } => manual::write_pages(folder)?,
        Command::Serve(options) => serve(load_config(arguments)?, options, stop).await?,
        _ => {
            let config = load_config(arguments)?;
            let url = config.connection.clone().context(NO_DATABASE)?;
            let mut context = new_context(url, &config, stop).limited_to(command.inbox());
            let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
            context.audit = Audit {
                actor: user.unwrap_or_else(|_| "command line".into()),
                reason: arguments.reason.clone().unwrap_or_default(),
            };
            let Some(output) = execute_on_database(arguments, &context).await? else {
                return Ok(exit_code::INTERRUPTED);
            };
            print_text(if arguments.json {
                &output.json
            } else {
                &output.text
            })?;
            return Ok(output.exit_code);
        }
    }
    Ok(exit_code::SUCCESS)
}

/// Returns `None` if the command was interrupted.
async fn execute_on_database(arguments: &Arguments, context: &Context) -> Result<Option<Output>> {
    let (command, work) = (
        &arguments.command,
        inbox_commands::execute(arguments, context),
    );
    let result = if matches!(command, Command::Init { .. } | Command::Run(_)) {
        // These commands watch `stop` themselves, and finish their current SQL statement first.
        Some(work.await)
    } else {
        // The others are safe to cancel: they use one transaction, or can be rerun like `adopt`.
        context.stop.run_until_cancelled(work).await
    };
    // An error can mean that the database is silent, and a second wait for it would help nobody.
    let is_unreachable = |error: &anyhow::Error| {
        error
            .downcast_ref()
            .is_some_and(|error: &Error| error.kind == ErrorKind::Unreachable)
    };
    let has_lost_database = matches!(&result, Some(Err(error)) if is_unreachable(error));
    if command.changes_objects() && !has_lost_database {
        remove_watch(&context.database).await;
    }
    result.transpose()
}

/// An adoption that was interrupted during its watch has left a trigger on the table.
async fn remove_watch(database: &Database) {
    match adopt::remove_abandoned_watch(database).await {
        Err(error) if error.kind != ErrorKind::Unreachable => tracing::warn!("{error}"),
        _ => {}
    }
}

fn load_config(arguments: &Arguments) -> Result<Config> {
    let text = |value: std::ffi::OsString| value.to_string_lossy().into_owned();
    let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    let variables = Variables::from_iter(variables.filter(|(_, value)| !value.is_empty()));
    let config = Config::load(
        arguments.config.as_deref(),
        &variables,
        arguments.command.settings(),
    )?;
    log::start(arguments, &config)?;
    log::warn_of_unknown(&variables, &config);
    Ok(config)
}

fn new_context(url: ConnectionString, config: &Config, stop: &CancellationToken) -> Context {
    let scope = Scope {
        settings: config.settings.clone(),
        only: None,
    };
    Context::new(Database::new(url), scope, stop.clone())
}

async fn serve(config: Config, options: &Serve, stop: &CancellationToken) -> Result<()> {
    if options.embedded {
        let postgres = Embedded::start().await?;
        let result = async {
            let context = new_context(postgres.connection_string()?, &config, stop);
            first_start::serve_embedded(&config, context, &postgres, options.sample_messages).await
        };
        let result = result.await;
        return postgres.stop().await.and(result);
    }
    let context = new_context(
        config.connection.clone().context(NO_DATABASE)?,
        &config,
        stop,
    );
    let database = context.database.clone();
    tokio::spawn(async move { remove_watch(&database).await });
    if options.init {
        first_start::init_and_serve(&config, context).await
    } else {
        server::serve(&config, context).await
    }
}
