//! Points to the table that an operator has probably meant. Without quotes, a name is read in lower
//! case and split at a dot, as in SQL, and a shell removes unprotected quotes.

use anyhow::Result;

use super::{exit_code, print::Output};
use crate::service::{format, postgres::catalog, run::Context};

/// Warns of each named table that a failed command has mentioned, if it exists only in quotes.
pub(super) async fn warn_about_similar_tables(context: &Context, result: &Result<Output>) {
    let failure = match result {
        Ok(output) if output.exit_code == exit_code::SUCCESS => return,
        Ok(output) => output.text.clone(),
        Err(error) => format!("{error:#}"),
    };
    let mut names = context.scope.named_tables();
    names.extend(context.scope.only.clone());
    names.dedup();
    names.retain(|name| failure.contains(&name.short()));
    if names.is_empty() {
        return;
    }

    // The command has its own error, so one here only costs the hint.
    let Ok(mut session) = context.database.connect().await else {
        return;
    };
    for name in names {
        if let Ok(Some(similar)) = catalog::similar_table(&mut session, &name).await {
            tracing::warn!(
                "there is no table {name}, but there is {similar}, whose name needs double quotes. \
                 In a shell, write {}",
                format::inbox_flag(&similar)
            );
        }
    }
}
