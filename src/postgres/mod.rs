//! The only modules that talk to PostgreSQL about catalogs, partitions and the guard.

mod catalog;
mod ddl;
mod error;
pub(crate) mod guard;
mod history;
mod lock;
mod schema;
mod session;

pub(crate) use error::Attempt;
pub(crate) use {
    catalog::{name_blockers, now, read_inboxes},
    ddl::{LOCK_WAIT, MARKER, Script, execute, probe, script, script_by_hand},
    error::{DbError, ErrorKind},
    history::{
        PastRun, Pause, begin_run, finish_run, forget_partitions, read_acts, read_pause, read_run,
        read_runs, remember,
    },
    lock::acquire_run_lock,
    schema::{create_inbox, migrate},
    session::{connect, describe},
};
