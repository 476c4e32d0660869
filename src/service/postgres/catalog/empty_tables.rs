//! Looks into the tables that somebody has attached to an inbox, because the catalog does not show
//! whether they have rows. An inbox without such a table costs no query.

use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Attachment, NewAttachments, Owner, Parent},
    postgres::{Role, Session, sql},
};

/// Sets [`Attachment::is_empty`] for the unchecked tables. It stops at the first one with rows,
/// because the repair which that table needs covers the others too.
pub(super) async fn find(session: &mut Session, table: &mut Parent) -> Result<()> {
    let mut empty = Vec::new();
    for attachment in NewAttachments::of(table).unchecked {
        match is_empty(session, attachment, &table.owner).await {
            Ok(true) => empty.push(attachment.oid),
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            // A table that is locked or may not be read can have rows.
            Ok(false) | Err(_) => break,
        }
    }

    for attachment in &mut table.attachments {
        attachment.is_empty = empty.contains(&attachment.oid);
    }
    Ok(())
}

async fn is_empty(session: &mut Session, table: &Attachment, owner: &Owner) -> Result<bool> {
    // This needs no privilege. The size is null if the table has just been dropped.
    let has_pages = sql!(
        "select exists (
           select from pg_class
           where oid = {oid}::oid and (relkind = 'f' or pg_relation_size(oid) > 0)
         )",
        oid = table.oid
    );
    if !session.fetch_value::<bool>(&Role::Login, has_pages).await? {
        return Ok(true);
    }

    let has_no_rows = sql!("select not exists (select from {name})", name = table.name);
    session.fetch_value(&Role::owner(owner), has_no_rows).await
}
