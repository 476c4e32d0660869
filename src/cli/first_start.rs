//! The two ways for a service to set up its own database: `serve --init` and `serve --embedded`.

use anyhow::Result;
use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::sleep;

use super::{embedded::Embedded, print::print_note, sample_messages, texts};
use crate::{
    commands::init,
    config::Config,
    error::{Error, ErrorKind},
    inbox::QualifiedName,
    postgres::Store,
    run::{self, Context},
    server,
};

/// Runs `init` if the schema `inboxd` is missing or outdated, and starts the service. A failed
/// `init` is retried while the web page shows the problem.
///
/// If the schema is up to date, `init` is skipped. Otherwise a restart would replace a dropped
/// inbox with an empty one, or manage an unmanaged inbox again.
pub(super) async fn init_and_serve(config: &Config, mut context: Context) -> Result<()> {
    context.stop = context.stop.child_token();
    let (stop, mut has_begun) = (&context.stop, false);
    let mut attempt = async || {
        let result = init_if_needed(&context, &mut has_begun).await;
        result.inspect_err(|error| tracing::warn!(%error, "could not set up the database"))
    };
    // Try `init` before the service starts, or its first health check would raise a false alarm.
    let mut result = attempt().await;
    let retries = async {
        for delay in ExponentialBuilder::new().without_max_times().build() {
            if result.is_ok() || stop.run_until_cancelled(sleep(delay)).await.is_none() {
                break;
            }
            result = attempt().await;
        }
    };
    let service = async {
        let _ends_the_retries = stop.drop_guard_ref();
        server::serve(config, context.clone()).await
    };
    tokio::join!(service, retries).0
}

/// Runs `init` if the schema `inboxd` is not ready. An attempt can fail after it has created that
/// schema, so `has_begun` tells the next attempt to run `init` anyway.
async fn init_if_needed(context: &Context, has_begun: &mut bool) -> Result<(), Error> {
    let connect = context.database.connect();
    let Some(session) = context.stop.run_until_cancelled(connect).await else {
        return Ok(());
    };
    match Store::open(&mut session?).await {
        Err(error) if error.kind == ErrorKind::NotInitialized => *has_begun = true,
        store => drop(store?),
    }
    if *has_begun {
        init::init(context).await?;
        run::run(context).await?;
    }
    Ok(())
}

/// Creates an inbox in the private PostgreSQL server, prints how to try it, and starts the service.
pub(super) async fn serve_embedded(
    config: &Config,
    context: Context,
    postgres: &Embedded,
    with_samples: bool,
) -> Result<()> {
    init::init(&context).await?;
    run::run(&context).await?;
    let named = context.scope.named_tables().pop();
    let inbox = named.unwrap_or_else(QualifiedName::default_inbox);
    print_note(texts::first_look(postgres, &inbox, config.http.listen));
    tokio::select! {
        result = server::serve(config, context.clone()) => result,
        never = sample_messages::send(&context.database, &inbox), if with_samples => match never {},
    }
}
