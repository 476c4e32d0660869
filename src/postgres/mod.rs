//! The only modules that talk to PostgreSQL about catalogs, partitions and the guard.

mod catalog;
mod ddl;
pub mod embedded;
mod error;
mod filter;
pub mod guard;
mod guard_function;
mod history;
mod lock;
mod schema;
mod session;
mod writers;

pub(crate) use error::Attempt;
pub use {
    catalog::{name_blockers, now, read_inboxes},
    ddl::{LOCK_WAIT, MARKER, Script, execute, probe, script, script_by_hand},
    error::{DbError, ErrorKind},
    history::{
        PastAct, PastRun, Pause, begin_run, finish_run, forget_partitions, read_acts, read_pause,
        read_run, read_runs, remember,
    },
    lock::acquire_run_lock,
    schema::{create_inbox, migrate},
    session::{connect, describe, session_options},
};
