//! A benchmark: the memory and the rate of a consumer that has a long backlog, and too little CPU.
//!
//! ```sh
//! cargo build --release --all-features --example backlog
//! cargo test --all-features --test compatibility long_backlog -- \
//!     --ignored --nocapture --test-threads 1
//! ```
//!
//! | Variable | Meaning | Default |
//! | --- | --- | --- |
//! | `PROGRAMS` | The builds of `backlog/program.rs` to compare, separated by `:` | That build |
//! | `MESSAGES` | The length of the backlog, in messages of 1 kB | 600000 |
//! | `BUSY` | The number of processes that compete for the CPU | 3 |
//! | `PASSES` | With 2, each backlog is consumed a second time, as a replay | 2 |
//! | `ROUNDS` | How often each program is measured | 3 |

use std::{collections::BTreeMap, env};

use tokio::process::Command;

use super::*;
use crate::support::succeeded;

/// The lines that the program prints.
const FIGURES: [&str; 3] = ["MiB after a quarter", "MiB at the end", "messages/s"];

fn setting(name: &str, default: usize) -> usize {
    env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// `arguments` has the broker's address, and the names of its two queues.
pub(super) async fn measure<B: Broker>(broker: &B, arguments: [&str; 3]) {
    let programs = env::var("PROGRAMS").unwrap_or("target/release/examples/backlog".into());
    let (system, messages) = (B::Source::SYSTEM, setting("MESSAGES", 600_000));
    // Each process reads Kafka's records in a consumer group of its own.
    let keeps_messages = system == "kafka";
    let mut results: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for _ in 0..setting("ROUNDS", 3) {
        for program in programs.split(':') {
            let server = Server::start(&[]);
            let database = prepare(server.database().await).await;
            for pass in 1..=setting("PASSES", 2) {
                if results.is_empty() || !keeps_messages {
                    publish(broker, messages).await;
                }
                let mut consumer = with_low_priority(program);
                consumer.arg(system).args(arguments);
                consumer.env("DATABASE_URL", &database.url);
                consumer.env("MESSAGES", messages.to_string());

                let output = run_beside_busy_processes(consumer).await;
                if !keeps_messages {
                    broker.clear().await;
                }
                for (figure, value) in FIGURES.iter().zip(output.lines()) {
                    let name = format!("{system}, {program}, pass {pass}: {figure}");
                    results
                        .entry(name)
                        .or_default()
                        .push(value.parse().unwrap());
                }
            }
            let rows: i64 = database.value("select count(*) from work").await;
            assert_eq!(rows, messages as i64);
        }
    }
    for (name, values) in results {
        throughput::print(&name, 0, values);
    }
}

async fn publish(broker: &impl Broker, messages: usize) {
    let payload = format!("{:1000}", r#""customer""#);
    for first in (0..messages).step_by(1_000) {
        let ids = first..messages.min(first + 1_000);
        let batch = Vec::from_iter(ids.map(|id| message(id, &payload)));
        broker.publish(&batch).await;
    }
}

fn with_low_priority(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig=KILL", "nice", "-n", "5", program]);
    command.kill_on_drop(true);
    command
}

async fn run_beside_busy_processes(mut consumer: Command) -> String {
    let start_busy = |_| {
        with_low_priority("sha256sum")
            .arg("/dev/zero")
            .spawn()
            .unwrap()
    };
    let _busy = Vec::from_iter((0..setting("BUSY", 3)).map(start_busy));
    let output = timeout(30 * PATIENCE, consumer.output()).await;
    succeeded(output.unwrap().unwrap())
}
