//! Subscribers on another server, with the commands of docs/replication.md.

use super::*;
use crate::support::{Server, eventually, scenario::attempt, traffic::CREATE_WORK};

/// A stepped clock would end the connection between the two servers.
const SETTINGS: [(&str, &str); 4] = [
    ("wal_level", "logical"),
    ("wal_sender_timeout", "0"),
    ("wal_receiver_timeout", "0"),
    ("wal_retrieve_retry_interval", "50ms"),
];

struct Pair {
    publisher: Scenario,
    subscriber: Scenario,
}

impl Pair {
    async fn new() -> Self {
        let publisher = three_days(Scenario::on(Server::start(&SETTINGS)).await).await;
        let subscriber = Scenario::on(Server::start(&SETTINGS)).await;
        subscriber.skip_days(2);
        Self {
            publisher,
            subscriber,
        }
    }

    /// Runs a script of the page, for which `inboxd` works on the scenario's database.
    async fn follow(&self, heading: &str, index: usize, scenario: &Scenario) {
        let page = include_str!("../../../docs/replication.md");
        let section = page
            .split("\n## ")
            .find(|text| text.starts_with(heading))
            .unwrap();
        let block = section.split("```sh\n").nth(index + 1).unwrap();
        self.shell(block.split("```").next().unwrap(), scenario)
            .await;
    }

    async fn shell(&self, script: &str, scenario: &Scenario) {
        let urls = [
            ("PUBLISHER", &*self.publisher.admin.url),
            ("SUBSCRIBER", &*self.subscriber.admin.url),
        ];
        succeeded(scenario.shell(script, &urls).await);
    }

    async fn live_a_day(&self) {
        self.subscriber.skip_days(1);
        self.publisher.live_days(1).await;
    }

    /// Waits until the subscriber has the same rows, as far as they are within the retention.
    async fn assert_caught_up(&self) {
        let rows = "select
            concat(md5(string_agg(message_id::text || inbox_day, '' order by message_id)))
            from inbox where inbox_day >= current_date - 7";
        let expected: String = self.publisher.admin.value(rows).await;
        eventually("the subscriber", async || {
            (self.subscriber.admin.value::<String>(rows).await == expected).then_some(())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_subscriber_of_the_root_follows_for_longer_than_the_retention() {
    let pair = Pair::new().await;
    let (publisher, heading) = (&pair.publisher, "A permanent subscriber");
    pair.follow(heading, 0, publisher).await;
    pair.assert_caught_up().await;
    for day_number in 0..12 {
        let traffic =
            Traffic::start(&publisher.app, usual_claim, STORED + day_number * 1_000).await;
        pair.live_a_day().await;
        assert_eq!(traffic.stop().await.errors, BTreeSet::new());
        pair.assert_caught_up().await;
        pair.follow(heading, 1, publisher).await;
        if let 2 | 4 = day_number {
            let identity = if day_number == 2 {
                "default"
            } else {
                "nothing"
            };
            let change = format!("alter table inbox replica identity {identity}");
            publisher.app.execute(&change).await;
            let problem = "inbox: the replica identity is unsuitable for logical replication";
            assert_eq!(publisher.problems().await, [problem]);
            publisher.follow_remedy().await;
        }
        assert_eq!(publisher.problems().await, [""; 0]);
    }
    // Most of the first messages have expired, and return now.
    let returned = deliver_all(&publisher.app, usual_claim, 0..STORED).await;
    assert!(returned.unwrap() > 0);
    pair.assert_caught_up().await;
    let log = pair.subscriber.server.log();
    assert!(!log.contains("ERROR"), "{log}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_publication_of_all_tables_is_a_warning_until_it_is_replaced() {
    let pair = Pair::new().await;
    let publisher = &pair.publisher;
    let subscribe = r#"psql $PUBLISHER -c "create table orders (id int primary key)"
        pg_dump --schema-only $PUBLISHER | psql -q -v ON_ERROR_STOP=1 $SUBSCRIBER
        psql $PUBLISHER -c "create publication everything for all tables"
        psql $SUBSCRIBER -c "create subscription everything connection '$PUBLISHER'
            publication everything""#;
    pair.shell(subscribe, publisher).await;
    let synchronizing = "select bool_and(srsubstate = 'r') from pg_subscription_rel";
    pair.subscriber
        .wait_for(&format!("select where ({synchronizing})"))
        .await;
    let problem = "inbox: a subscriber cannot follow the publication everything";
    assert_eq!(publisher.problems().await, [problem]);

    let traffic = Traffic::start(&publisher.app, usual_claim, STORED).await;
    pair.live_a_day().await;
    let has_stopped = async || {
        pair.subscriber
            .server
            .log()
            .contains("does not exist")
            .then_some(())
    };
    eventually("the subscriber to stop", has_stopped).await;
    pair.follow("If a publication is for all tables", 0, publisher)
        .await;
    for _ in 0..3 {
        pair.live_a_day().await;
    }
    traffic.assert_processed_once(&publisher.admin).await;
    pair.assert_caught_up().await;
    assert_eq!(publisher.problems().await, [""; 0]);
}

/// The old server has the warnings that the page announces, and the advice to keep the pause.
fn assert_has_expected_warnings(status: &Value) {
    let problem = |kind: &str| {
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems.find(|problem| problem["kind"] == kind).cloned()
    };
    let remedy = problem("publication").unwrap()["remedy"].take();
    let condition = "If this publication serves a move to another server, leave it, and keep \
                     maintenance paused until the move has ended. Otherwise";
    assert!(remedy.as_str().unwrap().starts_with(condition), "{remedy}");
    let remedy = "Run `inboxd resume` once the reason for the pause has ended.";
    assert_eq!(problem("missing_partition").unwrap()["remedy"], remedy);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_move_to_another_server_keeps_every_message_and_the_maintenance() {
    let pair = Pair::new().await;
    let (old, new, heading) = (
        &pair.publisher,
        &pair.subscriber,
        "Moving to another server",
    );
    let traffic = Traffic::start(&old.app, usual_claim, STORED).await;
    let service = old.serve().await;
    pair.follow(heading, 0, old).await;
    pair.live_a_day().await;
    let status = service.status_after("/observed_at", old.server.clock.now());
    assert_has_expected_warnings(&status.await);
    old.ok(&["init"]).await;
    let log = traffic.assert_processed_once(&old.admin).await;
    old.admin
        .execute("insert into work (number) values (-1)")
        .await;
    new.wait_for("select from work where number = -1").await;
    new.wait_for("select where (select bool_and(srsubstate = 'r') from pg_subscription_rel)")
        .await;
    pair.assert_caught_up().await;

    let status = new.inboxd(&["status"]).run().await;
    assert_eq!(status.code, Some(2), "{status:?}");
    let condition = "Unless the pause protects a logical replication";
    assert!(status.stdout.contains(condition), "{status:?}");

    drop(service);
    pair.follow(heading, 1, new).await;
    let first = log.acknowledged.last().unwrap() + 1;
    let traffic = Traffic::start(&new.app, usual_claim, first).await;
    pair.follow(heading, 2, new).await;
    new.skip_days(1);
    assert!(!new.run().await.done("create").is_empty());
    traffic.assert_processed_once(&new.admin).await;
    assert_eq!(
        deliver_all(&new.app, usual_claim, log.acknowledged).await,
        Ok(0)
    );
    assert_eq!(new.problems().await, [""; 0]);
    let [count] = new.events("count").await.try_into().unwrap();
    assert!(
        count
            .to_string()
            .contains("has 0 messages that were processed twice"),
        "{count}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_move_to_another_server_keeps_the_holds_and_the_policy_and_saves_no_row_twice() {
    let pair = Pair::new().await;
    let (old, new) = (&pair.publisher, &pair.subscriber);
    let heading = "Moving to another server";
    let redeliver = async |scenario: &Scenario, day: &str| {
        let duplicates = format!(
            "insert into inbox (message_id, topic)
             select message_id, topic from inbox_2027_03_{day} limit 10 on conflict do nothing"
        );
        assert_eq!(attempt(&scenario.app, &duplicates).await, Ok(0));
    };
    let saved = async |day: &str| attempt(&new.app, &format!("table inbox_held_202703{day}")).await;
    old.ok(&["hold", "2027-03-01", "--reason=audit"]).await;
    pair.follow(heading, 0, old).await;
    new.wait_for("select where (select bool_and(srsubstate = 'r') from pg_subscription_rel)")
        .await;

    redeliver(old, "01").await;
    let hold = ["hold", "2027-03-02", "--reason=appeal"];
    old.inboxd(&hold).run().await.fails(1, "is kept, but");
    let change = ["--retention=30d", "--keep-while=topic = 'test'"];
    old.ok(&[&["policy", "--all"][..], &change].concat()).await;
    old.admin
        .execute("insert into work (number) values (-1)")
        .await;
    new.wait_for("select from work where number = -1").await;
    assert_eq!(saved("01").await, Ok(10));

    // Consumers use the new server while it is still a subscriber.
    pair.follow(heading, 1, new).await;
    new.ok(&hold[..2]).await;
    for day in ["01", "02"] {
        redeliver(new, day).await;
    }
    pair.follow(heading, 2, new).await;
    assert_eq!((saved("01").await, saved("02").await), (Ok(20), Ok(10)));

    let kept = async |scenario: &Scenario| {
        let status = scenario.inboxd(&["status", "--json"]).run().await.json();
        ["holds", "policy"].map(|field| status["inboxes"][0][field].clone())
    };
    assert_eq!(kept(new).await, kept(old).await);
    assert_eq!(new.problems().await, [""; 0]);
    new.skip_days(31);
    for _ in 0..3 {
        new.skip_days(1);
        new.inboxd(&["run"]).run().await;
    }
    assert!(new.is_attached("inbox_2027_03_03").await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_copy_of_the_guard_does_not_stop_a_read_only_subscriber() {
    let pair = Pair::new().await;
    let subscribe = r#"pg_dump --schema-only $PUBLISHER | psql -q -v ON_ERROR_STOP=1 $SUBSCRIBER
        psql $PUBLISHER -c "create publication move for all tables"
        psql $SUBSCRIBER -c "alter database postgres set default_transaction_read_only = on" \
            -c "create subscription move connection '$PUBLISHER' publication move""#;
    pair.shell(subscribe, &pair.publisher).await;
    deliver_all(&pair.publisher.app, usual_claim, 0..STORED + 10)
        .await
        .unwrap();
    let synchronized = "select bool_and(srsubstate = 'r') from pg_subscription_rel";
    pair.subscriber
        .wait_for(&format!("select where ({synchronized})"))
        .await;
    pair.assert_caught_up().await;
}

#[tokio::test]
async fn each_publication_that_a_subscriber_cannot_follow_is_named_until_it_is_acknowledged() {
    let scenario = three_days(Scenario::empty().await).await;
    for (definition, text) in [
        (
            "for all tables with (publish_via_partition_root)",
            "a new table each day",
        ),
        (
            "for tables in schema inboxd_partitions",
            "a new table each day",
        ),
        ("for tables in schema public", "a new table each day"),
        ("for table inbox_2027_03_03", "individual partitions"),
        (
            "for table inbox with (publish_via_partition_root, publish = 'insert')",
            "deletes",
        ),
    ] {
        if definition.contains("in schema") && scenario.admin.lacks("a published schema", 15).await
        {
            continue;
        }
        let name = format!("feed_{}", definition.len());
        scenario
            .admin
            .execute(&format!("create publication {name} {definition}"))
            .await;
        let status = scenario.inboxd(&["status"]).run().await;
        assert!(
            status.code == Some(1) && status.stdout.contains(text),
            "{status:?}"
        );
        for advice in ["Debezium", "of the publication ignores the inbox"] {
            assert!(status.stdout.contains(advice), "{status:?}");
        }
        scenario.follow_remedy().await;
        assert_eq!(scenario.problems().await, [""; 0]);
    }
    let unknown = scenario
        .inboxd(&["acknowledge", "--publication=other"])
        .run()
        .await;
    unknown.fails(1, "no publication named other that includes public.inbox");
}

#[tokio::test]
async fn init_and_adopt_name_a_publication_before_they_change_anything() {
    let scenario = Scenario::empty().await;
    scenario
        .admin
        .execute("create publication everything for all tables")
        .await;
    scenario
        .app
        .execute("create table events (id int primary key)")
        .await;
    for command in [
        &["init", "--dry-run"][..],
        &[
            "adopt",
            "--inbox=events",
            "--dry-run",
            "--subscribers-ready",
        ],
    ] {
        let output = scenario.ok(command).await;
        assert!(output.stdout.contains("a new table each day"), "{output:?}");
    }
    let adopt = ["adopt", "--inbox=events", "--yes", "--subscribers-ready"];
    scenario
        .inboxd(&adopt[..3])
        .run()
        .await
        .fails(1, "--subscribers-ready");
    assert!(!scenario.exists("inboxd.runs").await);
    for command in [&["init"][..], &adopt] {
        let output = scenario.ok(command).await;
        assert!(
            output.stdout.contains("cannot follow the publication"),
            "{output:?}"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_subscriber_follows_a_table_through_its_adoption_and_the_undo() {
    let start = async || Scenario::on(Server::start(&SETTINGS)).await;
    let (publisher, subscriber) = (start().await, start().await);
    let table = "create table inbox (message_id uuid primary key, topic text";
    let publish = "create publication feed for table inbox with (publish_via_partition_root)";
    publisher
        .app
        .execute(&format!("{table}); {CREATE_WORK}; {publish}"))
        .await;
    subscriber
        .admin
        .execute(&format!("{table}, inbox_day date)"))
        .await;
    let url = &publisher.admin.url;
    subscriber
        .admin
        .execute(&format!(
            "create subscription feed connection '{url}' publication feed"
        ))
        .await;
    subscriber
        .wait_for("select from pg_subscription_rel where srsubstate = 'r'")
        .await;

    let traffic = Traffic::start(&publisher.app, usual_claim, 10).await;
    publisher
        .ok(&["adopt", "--inbox=inbox", "--yes", "--subscribers-ready"])
        .await;
    for _ in 0..3 {
        publisher.live_days(1).await;
        traffic.flow().await;
    }
    publisher
        .ok(&["adopt", "--inbox=inbox", "--undo", "--accept-moves"])
        .await;
    traffic.assert_processed_once(&publisher.app).await;
    let rows = "select count(*) from inbox";
    let expected: i64 = publisher.app.value(rows).await;
    subscriber
        .wait_for(&format!("select where ({rows}) = {expected}"))
        .await;
    let log = subscriber.server.log();
    assert!(!log.contains("ERROR"), "{log}");
}
