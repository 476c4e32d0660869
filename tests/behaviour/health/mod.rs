//! The verdict, its remedies, the history and the numbers.

mod doubled;
mod history;
mod incidents;
mod numbers;
mod sabotage;
mod slow_inserts;
mod stalls;
mod test_inserts;
mod verdict;
pub(crate) mod webhook;
