//! The README, the docs and the examples are true.

mod languages;
mod redis;
mod reference;
mod snippets;
mod structure;
