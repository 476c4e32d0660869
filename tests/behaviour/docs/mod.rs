//! The README, the docs and the examples are true.

mod dependencies;
mod reference;
mod replacements;
mod replay;
mod structure;
