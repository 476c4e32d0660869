//! Builds the examples, and runs those that take their ids from a property of the message.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use super::*;
use crate::support::{signal, succeeded};

/// The folder with the programs. Cargo does not build examples for a single test binary.
pub(super) static PROGRAMS: LazyLock<PathBuf> = LazyLock::new(|| {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--offline", "--all-features"]);
    for name in ["kafka", "kafka_member", "nats", "rabbitmq"] {
        cargo.args(["--example", name]);
    }
    // These describe this test, and would make cargo run the build scripts of dependencies again.
    for (name, _) in env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    succeeded(cargo.output().unwrap());
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    target.join("debug/examples")
});

/// Runs an example twice. The second process finds all orders of the first again. `address` is the
/// variable for the broker with its value, and `publish` takes an id and a payload.
#[cfg(any(feature = "nats", feature = "rabbitmq"))]
pub(super) async fn assert_each_order_is_written_once(
    name: &str,
    address: (&str, String),
    publish: impl AsyncFn(String, String),
) {
    let database = prepared().await;
    let orders = "create table orders (customer text, cents bigint)";
    database.execute(orders).await;
    for count in [20, 40] {
        let mut example = tokio::process::Command::new("setpriv")
            .arg("--pdeathsig=KILL")
            .arg(PROGRAMS.join(name))
            .env("DATABASE_URL", &database.url)
            .env(address.0, &address.1)
            .stdout(std::process::Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        // The example has declared its queues by the time that it registers its name.
        database.wait_for("select from inboxd.consumers").await;
        for id in 0..count {
            let order = format!(r#"{{"customer": "ada", "cents": {id}}}"#);
            publish(id.to_string(), order).await;
        }
        let is_complete = format!("select from orders having count(distinct cents) = {count}");
        database.wait_for(&is_complete).await;
        signal(example.id().unwrap(), "TERM");
        let status = timeout(PATIENCE, example.wait()).await.unwrap();
        assert!(status.unwrap().success());
    }
    let rows: i64 = database.value("select count(*) from orders").await;
    assert_eq!(rows, 40);
}
