//! `inboxd serve --embedded`: the service with a private PostgreSQL server, for a first look.

use anyhow::Result;
use tokio_util::sync::CancellationToken;

use super::{arguments::Serve, embedded::Embedded, print::print_note, sample_messages, texts};
use crate::service::{
    commands::init,
    config::Config,
    inbox::QualifiedName,
    postgres::Database,
    run::{self, Context},
    server::{self, InitMode, LocalAccess},
};

/// Starts PostgreSQL, runs the service on it until `stop` is cancelled, and stops PostgreSQL.
pub(super) async fn serve(
    config: &Config,
    options: &Serve,
    stop: &CancellationToken,
) -> Result<()> {
    let postgres = Embedded::start().await?;
    // The error is held back, so that PostgreSQL is stopped in any case.
    let result = serve_on(&postgres, config, options, stop).await;
    postgres.stop().await?;
    result
}

/// Creates the inbox and its partitions, prints the instructions, and serves until `stop` is
/// cancelled.
async fn serve_on(
    postgres: &Embedded,
    config: &Config,
    options: &Serve,
    stop: &CancellationToken,
) -> Result<()> {
    let database_name = None;
    let database = Database::new(database_name, postgres.connection_string()?);
    let mut context = Context::new(database.clone(), config.scope.clone(), stop.clone());
    context.cron = config.schedule.cron.clone().into();
    init::init(&context).await?;
    run::run(&context).await?;

    let named = context.scope.named_tables().pop();
    let inbox = named.unwrap_or_else(QualifiedName::default_inbox);
    print_note(texts::first_look(postgres, &inbox, config.http.listen));
    let samples = sample_messages::send(&database, &inbox);
    let service = server::serve(
        config,
        vec![context],
        InitMode::Never,
        LocalAccess::Admin,
        stop,
    );
    tokio::select! {
        result = service => result,
        never = samples, if options.sample_messages => match never {},
    }
}
