//! Loads the configuration, calls the command that the arguments name, and prints its result.

use anyhow::{Result, ensure};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    arguments::{Arguments, Command},
    exit_code, first_look, inbox_commands, log, manual,
    print::{Output, print_text},
};
use crate::service::{
    adopt,
    config::{Config, Variables},
    error::{Error, ErrorKind},
    format,
    postgres::Audit,
    run::Context,
    server,
};

/// Executes the command and returns its exit code. Once `stop` is cancelled, no new step begins.
pub(super) async fn execute(arguments: &Arguments, stop: &CancellationToken) -> Result<u8> {
    match &arguments.command {
        Command::Completions { shell } => manual::print_completions(*shell)?,
        Command::Manual { folder } => manual::write_pages(folder)?,
        Command::Serve(options) if options.embedded => {
            first_look::serve(&load_config(arguments)?, options.sample_messages, stop).await?
        }
        Command::Serve(options) => {
            let config = load_config(arguments)?;
            server::serve(&config, contexts(&config, stop)?, options.init, stop).await?
        }
        _ => {
            let contexts = contexts(&load_config(arguments)?, stop)?;
            let Some(output) = execute_on_all(arguments, contexts).await? else {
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

/// Works on all databases at once, so that one that is slow or down delays no other. Returns `None`
/// if the command was interrupted.
async fn execute_on_all(arguments: &Arguments, contexts: Vec<Context>) -> Result<Option<Output>> {
    let names = Vec::from_iter(contexts.iter().flat_map(|one| one.database.name.clone()));
    let covers_all = arguments.command.covers_all_databases();
    ensure!(
        covers_all || names.len() <= 1,
        "there are several databases: add --database with one of {}",
        format::list(&names)
    );
    let mut results = futures_util::future::join_all(contexts.into_iter().map(|context| {
        let span = context.database.span();
        execute_on_database(arguments, context).instrument(span)
    }))
    .await;
    if !covers_all || names.is_empty() || arguments.database.is_some() {
        return results.pop().flatten().transpose();
    }
    let results = Option::<Vec<_>>::from_iter(results);
    results
        .map(|all| Output::of_databases(names.into_iter().zip(all)))
        .transpose()
}

async fn execute_on_database(arguments: &Arguments, context: Context) -> Option<Result<Output>> {
    let (command, mut context) = (&arguments.command, context);
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    context.scope.only = command.inbox();
    context.audit = Audit {
        actor: user.unwrap_or_else(|_| "command line".into()),
        reason: arguments.reason.clone().unwrap_or_default(),
    };
    let work = inbox_commands::execute(arguments, &context);
    let result = if matches!(command, Command::Init { .. } | Command::Run(_)) {
        // These commands watch `stop` themselves, and finish their current SQL statement first.
        Some(work.await)
    } else {
        // The others are safe to cancel: they use one transaction, or can be rerun like `adopt`.
        context.stop.run_until_cancelled(work).await
    };
    // An error can mean that the database is silent, and a second wait for it would help nobody.
    let error = result
        .as_ref()
        .and_then(|result| result.as_ref().err()?.downcast_ref::<Error>());
    let has_lost_database = error.is_some_and(|error| error.kind == ErrorKind::Unreachable);
    if command.changes_objects() && !has_lost_database {
        adopt::remove_abandoned_watch(&context.database).await;
    }
    result
}

fn load_config(arguments: &Arguments) -> Result<Config> {
    let text = |value: std::ffi::OsString| value.to_string_lossy().into_owned();
    let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    let variables = Variables::from_iter(variables.filter(|(_, value)| !value.is_empty()));
    let (path, database) = (arguments.config.as_deref(), arguments.database.as_deref());
    let config = Config::load(path, variables, arguments.command.settings(), database)?;
    log::start(arguments, &config)?;
    log::warn_of_unknown(&config);
    Ok(config)
}

fn contexts(config: &Config, stop: &CancellationToken) -> Result<Vec<Context>> {
    ensure!(
        !config.targets.is_empty(),
        "no database is configured: set DATABASE_URL=postgres://user:password@host/database"
    );
    let targets = config.targets.iter().cloned();
    Ok(targets
        .map(|target| Context::new(target.database, target.scope, stop.clone()))
        .collect())
}
