//! Lends the connection to a handler, and stops a handler that has lost its transaction.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use sqlx::{Connection, PgConnection, PgTransaction};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_util::sync::CancellationToken;

use super::{mark, nesting};
#[cfg(feature = "broker")]
use crate::consumer::classify::Stage;
use crate::consumer::{
    causes::BoxError, error::Error, kind::ErrorKind, pool::PooledConnection, time_limit::TimeLimit,
};

/// The database transaction in which a handler does its work.
///
/// It dereferences to a `PgConnection`. Run a query with `query.execute(&mut *transaction)`, or
/// pass `&mut transaction` to a function that takes a `&mut PgConnection`.
///
/// The library commits the transaction after the handler has returned `Ok`, and rolls it back in
/// every other case. A handler that ends the transaction fails with [`ErrorKind::RolledBack`]. What
/// it does afterwards, like work on any other connection, can happen twice.
#[derive(Debug)]
pub struct HandlerTransaction {
    connection: OwnedMutexGuard<PooledConnection>,
    /// Whether the handler may have sent a statement.
    is_used: bool,
    /// Ends the call of the handler.
    stop: CancellationToken,
}

impl HandlerTransaction {
    /// Begins a savepoint, so that the handler can continue after a statement has failed.
    ///
    /// This method costs one more round trip than sqlx's `begin`, unless it is the handler's first
    /// statement. In return, the handler may ignore its errors, and cancel it or the savepoint's
    /// `commit`: at worst, the handler fails. With sqlx's `begin`, on a `&mut PgConnection` or
    /// inside another savepoint, the handler must return an error in those cases.
    ///
    /// # Errors
    /// Returns an error if an earlier statement has failed outside a savepoint, or if the
    /// connection is lost.
    pub async fn begin(&mut self) -> sqlx::Result<PgTransaction<'_>> {
        if !nesting::has_spare_level(self) {
            return Err(sqlx::Error::BeginFailed);
        }
        if self.is_used {
            mark::renew(self).await?;
        }
        PgConnection::begin(self).await
    }
}

impl Deref for HandlerTransaction {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.connection
    }
}

impl DerefMut for HandlerTransaction {
    fn deref_mut(&mut self) -> &mut PgConnection {
        self.is_used = true;
        // Another failed `begin` would end the transaction. The handler stops when it next waits.
        if !nesting::has_spare_level(&self.connection) {
            self.stop.cancel();
        }
        &mut self.connection
    }
}

/// The connection of a lease, which is lent to one handler at a time.
#[derive(Clone)]
pub(in crate::consumer) struct SharedConnection(pub(super) Arc<Mutex<PooledConnection>>);

impl SharedConnection {
    /// Lends the connection. Fails if an earlier handler has kept its transaction.
    pub(super) fn lend(&self) -> Result<OwnedMutexGuard<PooledConnection>, Error> {
        Arc::clone(&self.0).try_lock_owned().map_err(|_| {
            let reason = "a handler has returned, but its HandlerTransaction has not been dropped";
            Error::new(ErrorKind::RolledBack, reason)
        })
    }

    /// Lends the connection to a handler until the time limit, and classifies the handler's error.
    pub(in crate::consumer) async fn run_handler<T, E, F>(
        &self,
        limit: TimeLimit,
        handler: impl FnOnce(HandlerTransaction) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let stop = CancellationToken::new();
        let transaction = HandlerTransaction {
            connection: self.lend()?,
            is_used: false,
            stop: stop.clone(),
        };
        let handling = limit.await_handler(handler(transaction));
        match stop.run_until_cancelled(handling).await {
            Some(Err(error)) => Err(error),
            Some(Ok(value)) if nesting::has_spare_level(&*self.lend()?) => Ok(value),
            Some(Ok(_)) | None => Err(Error::new(
                ErrorKind::RolledBack,
                "the handler has continued after a savepoint's `begin` had failed or had been \
                 cancelled",
            )),
        }
    }

    /// Fails unless the last handler has left the transaction intact. Call it between two handlers.
    #[cfg(feature = "broker")]
    pub(in crate::consumer) async fn check_transaction(&self) -> Result<(), Error> {
        let result = mark::renew(&mut *self.lend()?).await;
        result.map_err(|error| Error::from_stage(Stage::AfterHandler, error))
    }
}
