//! The README, the docs and the examples are true.

mod dependencies;
mod reference;
mod replay;
mod structure;
