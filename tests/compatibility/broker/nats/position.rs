//! The position of a stored message, which `IdSource::position` uses as its id.

use tempfile::TempDir;

use super::*;

const MESSAGES: usize = 3;

/// A server that keeps its ports and its files when it restarts.
pub(super) struct Node {
    process: Option<Process>,
    pub(super) port: u16,
    arguments: Vec<String>,
    store: TempDir,
}

impl Node {
    pub(super) fn start(arguments: Vec<String>) -> Self {
        let mut node = Self {
            process: None,
            port: free_port(),
            arguments,
            store: tempfile::tempdir().unwrap(),
        };
        node.restart();
        node
    }

    fn restart(&mut self) {
        self.process = None;
        let mut command = server_command(&usual_program(), self.port, self.store.path());
        command.args(&self.arguments);
        let scratch = tempfile::tempdir().unwrap();
        self.process = Some(Process::start(&mut command, scratch, self.port));
    }
}

pub(super) fn start_cluster() -> Vec<Node> {
    let routes = [(); 3].map(|()| format!("nats://127.0.0.1:{}", free_port()));
    let start = |(number, route)| {
        let all = routes.join(",");
        let arguments = format!("-n n{number} --cluster_name c --cluster {route} --routes {all}");
        Node::start(arguments.split(' ').map(String::from).collect())
    };
    routes.iter().enumerate().map(start).collect()
}

/// Repeats a request on a new connection until it succeeds, because there may be no leader yet.
pub(super) async fn request<T, E>(
    nodes: &[Node],
    what: &str,
    send: impl AsyncFn(jetstream::Context) -> Result<T, E>,
) -> T {
    eventually(what, async || {
        let mut context = connect(nodes[0].port).await;
        context.set_timeout(Duration::from_secs(2));
        send(context).await.ok()
    })
    .await
}

pub(super) fn stream_config(nodes: &[Node], name: &str) -> stream::Config {
    stream::Config {
        name: name.to_owned(),
        num_replicas: nodes.len(),
        ..Default::default()
    }
}

/// Creates both streams if they are missing, and publishes the messages if they are missing.
async fn fill(nodes: &[Node]) {
    request(nodes, "the streams and their messages", async |context| {
        for name in [DEAD_LETTERS, QUEUE] {
            context.create_stream(stream_config(nodes, name)).await?;
        }
        let mut stream = context.get_stream(QUEUE).await?;
        for _ in stream.info().await?.state.messages..MESSAGES as u64 {
            context.publish(QUEUE, "sound".into()).await?.await?;
        }
        anyhow::Ok(())
    })
    .await;
}

/// The ids that a new consumer finds. With an order, the source reads the same messages directly
/// from the stream, because another source has them. Both ways must give the same ids.
async fn ids(nodes: &[Node]) -> Vec<String> {
    request(nodes, "the messages", async |context| {
        let name = uuid::Uuid::new_v4().to_string();
        let config = pull::Config {
            durable_name: Some(name.clone()),
            ..Default::default()
        };
        context.create_consumer_on_stream(config, QUEUE).await?;
        let source = || NatsSource::new(context.clone(), QUEUE, &name, DEAD_LETTERS);

        let mut demand = Demand::default();
        demand.prefetch = MESSAGES - 1;
        let mut first = source();
        let delivered = read_ids(&mut first, demand).await?;
        demand.is_ordered = true;
        assert_eq!(read_ids(&mut source(), demand).await?, delivered);
        anyhow::Ok(delivered)
    })
    .await
}

/// Reads the ids of a full prefetch, and acknowledges nothing.
async fn read_ids(source: &mut NatsSource, demand: Demand) -> anyhow::Result<Vec<String>> {
    let describe = |error| anyhow::anyhow!("{error:?}");
    source.connect(demand).await.map_err(describe)?;
    let mut ids = Vec::new();
    for _ in 0..demand.prefetch {
        let next = timeout(Duration::from_secs(5), source.next()).await?;
        let delivery = next.map_err(describe)?.unwrap().delivery;
        ids.push(IdSource::position().find(&delivery).unwrap().to_string());
    }
    Ok(ids)
}

/// Restarts one node after the other. In a cluster, that replaces the stream's leader too.
async fn assert_same_ids_after_restarts(nodes: &mut [Node], expected: &[String]) {
    for number in 0..nodes.len() {
        nodes[number].restart();
        assert_eq!(ids(nodes).await, expected);
    }
}

async fn assert_ids_belong_to_the_messages(mut nodes: Vec<Node>) {
    fill(&nodes).await;
    let original = ids(&nodes).await;
    assert_same_ids_after_restarts(&mut nodes, &original).await;

    // An application that starts often creates its streams again, or updates them.
    fill(&nodes).await;
    let mut config = stream_config(&nodes, QUEUE);
    config.max_age = Duration::from_secs(86_400);
    request(&nodes, "the update", async |context| {
        context.update_stream(&config).await
    })
    .await;
    assert_same_ids_after_restarts(&mut nodes, &original).await;

    request(&nodes, "the deletion", async |context| {
        let _may_time_out = context.delete_stream(QUEUE).await;
        let stream = context.create_stream(stream_config(&nodes, QUEUE)).await?;
        anyhow::ensure!(stream.cached_info().state.messages == 0);
        Ok(())
    })
    .await;
    fill(&nodes).await;
    let recreated = ids(&nodes).await;
    assert!(recreated.iter().all(|id| !original.contains(id)));
}

#[tokio::test]
async fn an_id_survives_restarts_and_updates_and_a_recreated_stream_gets_new_ids() {
    assert_ids_belong_to_the_messages(vec![Node::start(Vec::new())]).await;
}

#[tokio::test]
#[ignore = "it waits for many elections"]
async fn an_id_survives_a_change_of_leader() {
    assert_ids_belong_to_the_messages(start_cluster()).await;
}
