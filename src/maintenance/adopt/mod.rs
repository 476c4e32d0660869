//! `inboxd adopt`: makes an inbox of a table that is in use. Consumers go on inserting meanwhile.
//!
//! Progress is read from the catalog, so an interrupted adoption can be run again or taken back.

mod steps;

use std::time::Duration;

use serde::Serialize;
use tokio_util::sync::CancellationToken;

use self::steps::{Adoptable, AdoptionStep};
use super::{apply::execute_with_retries, init::install_control_schema};
use crate::{
    inbox::{QualifiedName, Settings, Table},
    postgres::{DbError, ErrorKind, Role, Session, Store, catalog, lock, sql},
};

/// Inserts wait together with an exclusive lock, so each wait is short and repeated.
const LOCK_RETRIES: usize = 50;

pub(crate) struct Adoption {
    pub(crate) name: QualifiedName,
    pub(crate) settings: Settings,
    /// The longest that inserts wait at a time.
    pub(crate) lock_timeout: Duration,
}

#[derive(Serialize)]
pub(crate) struct AdoptionPlan {
    /// What must be changed by hand first, each with its remedy.
    pub(crate) obstacles: Vec<String>,
    /// Empty if the table is an inbox already.
    pub(crate) steps: Vec<AdoptionStep>,
    #[serde(skip)]
    table: Table,
}

impl Adoption {
    pub(crate) async fn plan(&self, session: &mut Session) -> Result<AdoptionPlan, DbError> {
        let table = catalog::table(session, &self.name).await?;
        let (obstacles, steps) = Adoptable::read(session, &table)
            .await?
            .plan(session, &table, self)
            .await?;
        Ok(AdoptionPlan {
            obstacles,
            steps,
            table,
        })
    }

    /// Takes the steps that are left. `progress` gets the title of each when it begins.
    pub(crate) async fn apply(
        &self,
        mut session: Session,
        progress: impl Fn(&str),
    ) -> Result<(), DbError> {
        lock::acquire_run_lock(&mut session, &CancellationToken::new()).await?;
        // A killed process's statement then ends soon. Not every platform has this setting.
        let check = sql!("select set_config('client_connection_check_interval', '5s', false)");
        let _ = session.fetch_value::<String>(&Role::Login, check).await;
        loop {
            let AdoptionPlan {
                obstacles,
                mut steps,
                table,
            } = self.plan(&mut session).await?;
            if !obstacles.is_empty() {
                let error = DbError::refused(obstacles.join("; "), "Then run `inboxd adopt` again");
                return Err(error.context(format!("adopt {}", self.name)));
            }
            install_control_schema(&mut session, std::slice::from_ref(&table)).await?;
            Store::open(&mut session)
                .await?
                .share_with(&[&table])
                .await?;
            match steps.len() {
                0 => return Ok(()),
                1 => {}
                // The last step is planned again: partitions may be added while an index is built.
                _ => drop(steps.pop()),
            }
            for step in &steps {
                progress(&step.title);
                take(&mut session, &table, step).await?;
            }
        }
    }

    /// Takes back what an adoption did before its last step. The valid indexes stay.
    pub(crate) async fn abandon(&self, session: &mut Session) -> Result<(), DbError> {
        // The server may still be executing a statement of the process that was interrupted.
        lock::acquire_run_lock(session, &CancellationToken::new()).await?;
        let table = catalog::table(session, &self.name).await?;
        if table.is_managed() {
            return Err(DbError::refused(
                "the adoption is complete",
                "`inboxd unmanage` hands the table back",
            ));
        }
        for step in Adoptable::read(session, &table)
            .await?
            .steps_back(&table, self)
        {
            take(session, &table, &step).await?;
        }
        Ok(())
    }
}

async fn take(session: &mut Session, table: &Table, step: &AdoptionStep) -> Result<(), DbError> {
    let result = execute_with_retries(session, &step.script, table, LOCK_RETRIES).await;
    result.map_err(|error| match error.kind {
        ErrorKind::InvalidData => error.context(&step.title).with_hint(
            "Delete or change the row that repeats a message, has no message_id, or has a time in \
             the future. Then run `inboxd adopt` again",
        ),
        _ => error.context(&step.title),
    })
}

/// How far the build of an index is, such as `building index: scanning table, 43 %`.
pub(crate) async fn index_progress(session: &mut Session) -> Result<Option<String>, DbError> {
    let query = sql!(
        "select concat_ws(', ', phase,
           100 * greatest(blocks_done, tuples_done)
             / nullif(greatest(blocks_total, tuples_total), 0) || ' %',
           'session ' || nullif(current_locker_pid, 0))
         from pg_stat_progress_create_index join pg_stat_activity using (pid)
         where application_name = 'inboxd'"
    );
    session.fetch_value(&Role::Login, query).await
}
