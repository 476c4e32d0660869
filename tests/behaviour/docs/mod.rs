//! The README, the docs and the examples are true.

mod dependencies;
mod languages;
mod redis;
mod reference;
mod snippets;
mod structure;
