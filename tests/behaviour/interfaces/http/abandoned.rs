//! Requests whose clients have disconnected.

use std::fs;

use tokio::{io::AsyncWriteExt, net::TcpStream};

use super::get;
use crate::support::{database, eventually, inboxd};

/// The CPU time that a process has used in user mode, in hundredths of a second.
fn cpu_ticks(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.split(' ').nth(13).unwrap().parse().unwrap()
}

/// Whether no thread of a process is running or waiting for a core.
fn is_idle(pid: u32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task"))
        .unwrap()
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok())
        .all(|stat| !stat.contains(") R "))
}

#[tokio::test]
async fn the_service_stops_computing_a_plan_when_its_client_disconnects() {
    let database = database().await;
    let init = ["init", "--retention", "366d"];
    inboxd(&database, &init).run().await.success();
    let service = inboxd(&database, &["serve"]).without_token().start();
    eventually("the service answers", async || service.status().await).await;
    let pid = service.process.id().unwrap();

    let at_start = cpu_ticks(pid);
    let mut clients = Vec::new();
    for _ in 0..10 {
        let address = service.url.trim_start_matches("http://");
        let mut client = TcpStream::connect(address).await.unwrap();
        let request = b"GET /v1/plan?days=366 HTTP/1.1\r\nhost: localhost\r\n\r\n";
        client.write_all(request).await.unwrap();
        clients.push(client);
    }
    eventually("plans are being computed", async || {
        (cpu_ticks(pid) > at_start + 100).then_some(())
    })
    .await;

    drop(clients);
    let at_disconnect = cpu_ticks(pid);
    eventually("the service is idle", async || is_idle(pid).then_some(())).await;
    let wasted = cpu_ticks(pid) - at_disconnect;
    assert!(wasted < 200, "{wasted} ticks after the disconnect");

    // A client that waits gets the whole plan.
    let plan = get(&service, "/v1/plan?days=10").await;
    let steps = plan["steps"].as_array().unwrap().iter();
    assert_eq!(steps.filter(|step| step["action"] == "create").count(), 10);
}
