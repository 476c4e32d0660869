//! Loads the configuration, calls the command that the arguments name, and prints its result.

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    arguments::{Arguments, Command, Serve},
    exit_code, first_look, inbox_commands, log, manual,
    print::{Output, print_script, print_text, print_verbatim},
    printed_commands, texts,
};
use crate::service::{
    adopt,
    config::{Config, URL_VARIABLE, Variables},
    error::{Error, ErrorKind},
    format,
    postgres::{Audit, Database, environment},
    run::Context,
    server::{self, InitMode, LocalAccess},
};

/// Executes the command and returns its exit code. Once `stop` is cancelled, no new step begins.
pub(super) async fn execute(arguments: &Arguments, stop: &CancellationToken) -> Result<u8> {
    match &arguments.command {
        Command::Completions { shell } => manual::print_completions(*shell)?,
        Command::Manual { folder } => manual::write_pages(folder)?,
        Command::Serve(options) => serve(arguments, options, stop).await?,
        // Every other command works on the databases, and ends by itself.
        _ => return execute_once(arguments, stop).await,
    }
    Ok(exit_code::SUCCESS)
}

async fn serve(arguments: &Arguments, options: &Serve, stop: &CancellationToken) -> Result<()> {
    let config = load_config_and_start_log(arguments)?;
    if options.embedded {
        return first_look::serve(&config, options, stop).await;
    }

    let init_mode = if options.init {
        InitMode::IfNeeded
    } else {
        InitMode::Never
    };
    let contexts = database_contexts(&config, stop)?;
    server::serve(&config, contexts, init_mode, LocalAccess::Read, stop).await
}

/// Executes a command that ends by itself, prints its result, and returns its exit code.
async fn execute_once(arguments: &Arguments, stop: &CancellationToken) -> Result<u8> {
    let config = load_config_and_start_log(arguments)?;
    if matches!(arguments.command, Command::Plan { .. }) {
        // These are only warnings, because the service may run on another host, or as another user.
        for error in server::configuration_errors(&config) {
            tracing::warn!("`inboxd serve` would refuse to start: {error:#}");
        }
    }
    let contexts = database_contexts(&config, stop)?;
    let Some(output) = execute_on_all(arguments, contexts).await? else {
        return Ok(exit_code::INTERRUPTED);
    };
    if arguments.json {
        print_verbatim(&output.json)?;
    } else if matches!(&arguments.command, Command::Adopt(options) if options.sql) {
        print_script(&printed_commands::complete(&output.text))?;
    } else if matches!(arguments.command, Command::Init { dry_run: true, .. }) {
        print_script(&output.text)?;
    } else if arguments.command.prints_verbatim() {
        print_verbatim(&output.text)?;
    } else {
        print_text(&output.text)?;
    }
    Ok(output.exit_code)
}

/// Works on all databases at once, so that one that is slow or down delays no other. Returns `None`
/// if the command was interrupted.
async fn execute_on_all(arguments: &Arguments, contexts: Vec<Context>) -> Result<Option<Output>> {
    let names: Vec<String> = contexts
        .iter()
        .filter_map(|context| context.database.name.clone())
        .collect();
    let covers_all = arguments.command.covers_all_databases();
    ensure!(
        covers_all || names.len() <= 1,
        "several databases are configured: add --database with one of {}",
        format::list(&names)
    );

    let databases = Vec::from_iter(contexts.iter().map(|context| context.database.clone()));
    let lists_databases = covers_all && !names.is_empty() && arguments.database.is_none();
    if !lists_databases && arguments.command.names_database() && !arguments.json {
        // This comes before any question or change. Output to a full disk must not stop a run.
        let _ = print_verbatim(&texts::database(&databases[0]));
    }

    let executions = contexts.into_iter().map(|context| {
        let span = context.database.span();
        execute_on_database(arguments, context).instrument(span)
    });
    let results: Option<Vec<Result<Output>>> = join_all(executions).await.into_iter().collect();
    let Some(mut results) = results else {
        return Ok(None);
    };

    if lists_databases {
        list_databases(&arguments.command, &databases, results).map(Some)
    } else {
        // There is exactly one database here, and its output needs no heading.
        results.pop().transpose()
    }
}

/// Combines the results of named databases. Each text names its database, as do its commands.
fn list_databases(
    command: &Command,
    databases: &[Database],
    results: Vec<Result<Output>>,
) -> Result<Output> {
    let mut outputs = Vec::new();
    for (database, result) in databases.iter().zip(results) {
        let name = database.name.clone().unwrap_or_default();
        let mut output = result.or_else(Output::of_error)?;
        if command.names_database() {
            let text = printed_commands::set_database(&output.text, &name);
            output.text = texts::database(database) + &text;
        }
        outputs.push((name, output));
    }
    Output::of_databases(outputs)
}

/// Executes the command on one database. Returns `None` if it was interrupted.
async fn execute_on_database(
    arguments: &Arguments,
    mut context: Context,
) -> Option<Result<Output>> {
    let command = &arguments.command;
    context.scope.only = command.inbox();
    context.audit = Audit::new(user_name(), arguments.reason.clone());

    let work = inbox_commands::execute(arguments, &context);
    let handles_stop_itself = matches!(command, Command::Init { .. } | Command::Run(_));
    let result = if handles_stop_itself {
        // These commands finish their current SQL statement first.
        Some(work.await)
    } else {
        // The others are safe to cancel: they use one transaction, or can be rerun like `adopt`.
        context.stop.run_until_cancelled(work).await
    };

    // Skip the cleanup if the database does not answer, because it would wait a second time.
    let has_lost_database = matches!(&result, Some(Err(error)) if is_unreachable(error));
    if command.removes_abandoned_watch() && !has_lost_database {
        adopt::remove_abandoned_watch(&context.database).await;
    }
    result
}

/// The name under which the history records a command. Under sudo, `USER` would only say `root`.
fn user_name() -> String {
    std::env::var("SUDO_USER")
        .or_else(|_| std::env::var("USER"))
        .unwrap_or_else(|_| "command line".into())
}

fn is_unreachable(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Error>()
        .is_some_and(|error| error.kind == ErrorKind::Unreachable)
}

/// Loads the configuration, and starts the log that it describes.
fn load_config_and_start_log(arguments: &Arguments) -> Result<Config> {
    let mut variables = environment_variables();
    if matches!(&arguments.command, Command::Serve(options) if options.embedded) {
        // The private server is used instead, so this variable cannot conflict with any setting.
        variables.remove(URL_VARIABLE);
    }
    let config = Config::load(
        arguments.config.as_deref(),
        variables,
        arguments.command.settings(),
        arguments.database.as_deref(),
    )?;
    log::start(arguments, &config)?;
    log::warn_about_unknown_variables(&config);
    if let Some(warning) = &config.left_out_warning {
        tracing::warn!("{warning}");
    }
    Ok(config)
}

/// The environment variables, without empty ones: Compose and Helm pass those for no value. Those
/// of libpq stay, because it has its own rules for an empty value.
fn environment_variables() -> Variables {
    let mut variables = environment::variables();
    variables.retain(|name, value| !value.is_empty() || name.starts_with("PG"));
    variables
}

/// Builds a context for each configured database. Fails if there is none.
fn database_contexts(config: &Config, stop: &CancellationToken) -> Result<Vec<Context>> {
    ensure!(
        !config.targets.is_empty(),
        "no database is configured: set DATABASE_URL=postgres://user:password@host/database"
    );
    let mut contexts = Vec::new();
    for target in &config.targets {
        let mut context = Context::new(target.database.clone(), target.scope.clone(), stop.clone());
        context.cron = config.schedule.cron.clone().into();
        context.max_postponement = config.schedule.max_postponement();
        context.lock_timeout = config.schedule.lock_timeout;
        contexts.push(context);
    }
    Ok(contexts)
}
