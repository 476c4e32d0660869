//! The fault harness: the real program, consumers and an operator live through days of a stepped
//! clock while servers, sessions and runs are killed, tables are locked, and people make mistakes.
//!
//! `cargo test --test faults -- --seeds 20 --days 60`. A seed decides what happens when. Add
//! `--from 7` to start with seed 7. What must never happen is checked throughout, and a violation
//! ends the program with the seed's history.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod consumers;
mod faults;
mod messages;
#[path = "../behaviour/support/mod.rs"]
mod support;
mod world;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use world::World;

#[derive(Parser)]
struct Arguments {
    /// The number of seeds, one after the other.
    #[arg(long, default_value_t = 4)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The days that each seed lives through, before as many quiet ones as messages are remembered.
    #[arg(long, default_value_t = 10)]
    days: i64,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    for seed in arguments.from..arguments.from + arguments.seeds {
        let world = runtime.block_on(World::create(seed));
        let history = world.history.clone();
        let limit = Duration::from_secs(120 + 20 * arguments.days.unsigned_abs());
        let life = runtime.spawn(async move {
            let life = tokio::time::timeout(limit, world.live(arguments.days));
            life.await.expect("the seed has exceeded its time limit");
        });
        if runtime.block_on(life).is_err() {
            println!(
                "seed {seed} failed:\n{}",
                history.lock().unwrap().join("\n")
            );
            return ExitCode::FAILURE;
        }
        let history = history.lock().unwrap();
        println!("seed {seed}: {}", history.last().unwrap().trim());
    }
    ExitCode::SUCCESS
}
