//! The README, the docs and the examples are true.

mod dependencies;
mod reference;
mod reindex;
mod removal;
mod replacements;
mod replay;
mod scripts;
mod structure;
mod webhooks;
