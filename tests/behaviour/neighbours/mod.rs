//! The same as an ordinary table, or loud. Each operation is done to an ordinary table and to an
//! inbox with closed partitions, while consumers send new messages and duplicates. Its outcome is
//! the same for both, or the database refuses it, or the health status names it.
//! `support/comparison.rs` describes the format of the `.sql` files.

mod attacks;
mod dumps;
mod dumps_in_progress;
mod foreign_keys;
mod labels;
mod odd_names;
mod partition_properties;
mod replication;
mod restores;
mod restores_in_progress;
mod revokes;
mod roles;
mod standbys;
mod unusual_databases;
mod variables;

use crate::support::comparison::*;

#[tokio::test]
#[ignore = "slow"]
async fn migrations_that_rewrite_the_table_have_the_same_outcome_or_are_loud() {
    compare(include_str!("rewrites.sql"), 13).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn migrations_that_validate_or_index_have_the_same_outcome_or_are_loud() {
    compare(include_str!("validations.sql"), 16).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn maintenance_tools_and_cleanup_jobs_have_the_same_outcome_or_are_loud() {
    compare(include_str!("tools.sql"), 15).await;
}
