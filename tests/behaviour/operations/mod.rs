//! Runs, policies and the commands of operators.

mod blocking;
mod bookkeeping;
mod connection_slots;
mod connections;
mod costs;
mod databases;
mod dropped_tables;
mod expired_partitions;
mod first_start;
mod full_disk;
mod holds;
mod keeping_data;
mod overdue;
mod policies;
mod policy_changes;
mod removal_races;
mod renames;
mod repair;
mod runs;
mod schemas;
mod secrets;
mod starting_again;
mod upgrades;
mod uuidv7;
mod wraparound;
