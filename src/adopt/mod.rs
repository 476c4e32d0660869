//! `inboxd adopt`: makes an inbox of a table that is in use. Consumers go on inserting meanwhile.
//!
//! Progress is read from the catalog, so an interrupted adoption can be run again or undone. It
//! can also stay as it is: the table works as before until the last step.

mod adoption;
mod choose_key;
mod facts;
mod refusals;
mod step;
mod switch;
mod undo;
mod warnings;
mod worth;

pub(crate) use self::adoption::{Adoption, AdoptionPlan, index_progress};
