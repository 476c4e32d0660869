//! Tables in use become inboxes while consumers insert.
//!
//! With 5 million rows, for one kind of table and one version of PostgreSQL:
//!
//! ```sh
//! INBOXD_TEST_ROWS=5000000 \
//!     cargo test --test behaviour adopt::under_load::ordinary -- \
//!     --include-ignored --nocapture
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use chrono::{TimeDelta, TimeZone, Utc};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use sqlx::{ConnectOptions, Connection};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::guard::lock_timeouts::{explicit_locks, is_within_promise};
use crate::support::consumer::{Style, create_work, process};
use crate::support::{Database, Server, eventually, inboxd};

/// Its times are optional, and some are missing.
const ORDINARY: &str = "
    create table inbox (message_id text not null, topic varchar(255) not null,
        processed_at timestamptz default now());
    insert into inbox select gen_random_uuid(), 'old',
        case when number % 50 > 0 then now() - random() * interval '3 days' end
    from generate_series(1, {rows}) number;
    alter table inbox add primary key (message_id)";

/// The names are those that inboxd would choose, too.
const LOCAL_DAYS: &str = "
    create table inbox (message_id uuid not null, topic varchar(255) not null,
        processed_at timestamptz not null default now())
        partition by range (processed_at);
    set local timezone = 'Asia/Seoul';
    do $$ begin
        for days in -3 .. 3 loop
            execute format('create table inbox_%s partition of inbox for values from (%L) to (%L)',
                to_char(current_date + days, 'YYYY_MM_DD'), current_date + days,
                current_date + days + 1);
        end loop;
    end $$;
    insert into inbox select gen_random_uuid(), 'old', now() - random() * interval '3 days'
    from generate_series(1, {rows});
    alter table inbox add primary key (message_id, processed_at)";

/// Its key begins with the time, and a part of its rows is in the default partition.
const PG_PARTMAN: &str = "
    create table inbox (message_id uuid not null, topic text not null,
        processed_at timestamptz not null default now())
        partition by range (processed_at);
    create table inbox_default partition of inbox default;
    do $$ begin
        for days in -1 .. 1 loop
            execute format('create table inbox_p%s partition of inbox for values from (%L) to (%L)',
                to_char(current_date + days, 'YYYYMMDD'), current_date + days,
                current_date + days + 1);
        end loop;
    end $$;
    insert into inbox select gen_random_uuid(), 'old', now() - random() * interval '3 days'
    from generate_series(1, {rows});
    alter table inbox add primary key (processed_at, message_id)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn ordinary_tables_are_adopted_under_load() {
    adopt_under_load(ORDINARY, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn partitions_by_local_days_are_adopted_under_load() {
    adopt_under_load(LOCAL_DAYS, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn partitions_of_pg_partman_are_adopted_under_load() {
    adopt_under_load(PG_PARTMAN, false).await;
}

/// Adopts two copies of a table: one at once, the other after the program was killed in each of its
/// steps. Both must end alike. `recognises` is whether the table deduplicates before.
async fn adopt_under_load(table: &str, recognises: bool) {
    let rows: usize = std::env::var("INBOXD_TEST_ROWS").map_or(3_000, |rows| rows.parse().unwrap());
    let server = Server::start(&[
        ("log_min_messages", "debug1"),
        ("log_min_error_statement", "debug1"),
        ("log_statement", "ddl"),
        ("max_wal_size", "8GB"),
    ]);
    let noon = Utc.with_ymd_and_hms(2027, 3, 9, 12, 0, 0).unwrap();
    server.clock.set(noon);
    let original = Database::on_port(server.port, "template1");
    create_work(&original).await;
    original
        .execute(&format!("select setseed(0); {table}").replace("{rows}", &rows.to_string()))
        .await;
    original.pool.close().await;

    let mut catalogs = Vec::new();
    for interrupted in [true, false] {
        let name = format!("interrupted_{interrupted}");
        let postgres = Database::on_port(server.port, "postgres");
        postgres.execute(&format!("create database {name}")).await;
        let world = World {
            server: &server,
            database: Database::on_port(server.port, &name),
            start: Instant::now(),
        };
        let consumers = Consumers::start(&world.database, recognises).await;
        if interrupted {
            world.interrupt(recognises).await;
            world.interrupt(false).await;
        }
        world
            .execute(&["adopt", "--inbox=inbox", "--yes"], &[])
            .await;
        catalogs.push(
            world
                .database
                .schema(&["--table=*.inbox", "--table=*.inbox_[2ap]*", "--no-comments"])
                .await,
        );
        consumers.shared.recognises.store(true, Ordering::Relaxed);
        if !interrupted {
            world.pass_midnight(&consumers).await;
        }
        consumers.progress().await;
        let (created, (longest, at)) = consumers.stop().await;
        let at = at - world.start;
        world.note(&format!(
            "{created} new messages; the longest insert took {longest:.2?}, \
             {at:.2?} after the start"
        ));
        let messages = "select count(*) || ' of ' || count(distinct message_id) from inbox";
        let count = rows + created;
        assert_eq!(
            world.database.value::<String>(messages).await,
            format!("{count} of {count}")
        );
    }
    assert_eq!(catalogs[0], catalogs[1]);
    check_locks(&server.log());
}

/// Checks what the server logged: that each lock which blocks inserts had a short timeout, and that
/// it read no old table from end to end while they waited.
fn check_locks(log: &str) {
    let locks = explicit_locks(log);
    assert!(!locks.is_empty(), "no lock is logged");
    for (timeout, lock) in locks {
        assert!(is_within_promise(timeout), "{timeout} ms for: {lock}");
    }
    assert!(log.contains("verifying table \"inbox"), "no scan is logged");
    // Only the first partition of the inbox is created in the switch, and it is empty.
    for after in log.split("verifying table \"inbox").skip(1) {
        let entry = after.split("DEBUG:").next().unwrap();
        let statement = entry.split("LOG:").next().unwrap();
        let is_locked = statement.contains("in access exclusive mode;");
        assert!(
            !is_locked || after.starts_with("_2027_03_09\""),
            "{statement}"
        );
    }
    assert!(!log.contains("rewriting table"));
}

struct World<'a> {
    server: &'a Server,
    database: Database,
    start: Instant,
}

impl World<'_> {
    /// Lives from an hour before the midnight at the end of tomorrow to an hour after it.
    async fn pass_midnight(&self, consumers: &Consumers) {
        let midnight = Utc.with_ymd_and_hms(2027, 3, 11, 0, 0, 0).unwrap();
        for time in [
            TimeDelta::hours(-1),
            TimeDelta::milliseconds(-100),
            TimeDelta::minutes(20),
            TimeDelta::minutes(70),
        ] {
            self.server.clock.set(midnight + time);
            consumers.progress().await;
            self.note(&format!("{} minutes after midnight", time.num_minutes()));
            self.execute(&["run"], &[]).await;
        }
    }

    /// Kills the program in each step. If `undo` is set, undoes what it has done after each kill.
    async fn interrupt(&self, undo: bool) {
        let adopt = async |flag| {
            inboxd(&self.database, &["adopt", "--inbox=inbox", flag, "--json"])
                .clock(&self.server.clock)
                .run()
                .await
        };
        let before = self.database.schema(&["--schema=public"]).await;
        let plan = adopt("--dry-run").await.success().json();
        let titles = plan["steps"]
            .as_array()
            .unwrap()
            .iter()
            .map(|step| step["title"].as_str().unwrap());
        let titles: Vec<&str> = titles.collect();
        for step in 0..=titles.len() {
            self.execute(&["adopt", "--inbox=inbox", "--yes"], &titles[step..])
                .await;
            if undo {
                self.note(&format!("{:?}", adopt("--undo").await));
                assert_eq!(self.database.schema(&["--schema=public"]).await, before);
            }
        }
    }

    /// Runs a command to its end, however long it takes, or kills it when it begins one of these
    /// steps.
    async fn execute(&self, command: &[&str], last: &[&str]) {
        let mut program = inboxd(&self.database, command)
            .clock(&self.server.clock)
            .start();
        let mut seen = 0;
        loop {
            let status = program.process.try_wait().unwrap();
            let log = program.log();
            for line in log.lines().skip(seen) {
                self.note(line);
                seen += 1;
            }
            if let Some(status) = status {
                assert!(status.success(), "{log}");
                return;
            }
            if last
                .iter()
                .any(|title| log.contains(&format!("inboxd: {title}")))
            {
                program.process.kill().await.unwrap();
                return self.note("killed");
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    fn note(&self, text: &str) {
        eprintln!("{:7.2} s  {text}", self.start.elapsed().as_secs_f64());
    }
}

/// Consumers that insert steadily, and panic when a message is processed twice, or not at all.
struct Consumers {
    shared: Arc<Shared>,
    tasks: JoinSet<(Duration, Instant)>,
}

#[derive(Default)]
struct Shared {
    stop: CancellationToken,
    /// Whether old messages are delivered again.
    recognises: AtomicBool,
    created: AtomicUsize,
}

impl Consumers {
    async fn start(database: &Database, recognises: bool) -> Self {
        let shared = Arc::new(Shared {
            recognises: recognises.into(),
            ..Shared::default()
        });
        let old: Vec<Uuid> = sqlx::query_scalar("select message_id::uuid from inbox limit 1000")
            .fetch_all(&database.pool)
            .await
            .unwrap();
        let tasks = old
            .chunks(old.len() / 4)
            .zip(0..)
            .map(|(part, seed)| consume(database.clone(), shared.clone(), part.to_vec(), seed));
        Self {
            tasks: tasks.collect(),
            shared,
        }
    }

    /// Waits until the consumers have processed more messages.
    async fn progress(&self) {
        let enough = self.shared.created.load(Ordering::Relaxed) + 100;
        let reached = async || (self.shared.created.load(Ordering::Relaxed) > enough).then_some(());
        eventually("consumers to progress", reached).await;
    }

    /// Returns the number of messages, and the longest time that an insert took, with its
    /// beginning.
    async fn stop(self) -> (usize, (Duration, Instant)) {
        self.shared.stop.cancel();
        let longest = self.tasks.join_all().await.into_iter().max().unwrap();
        (self.shared.created.load(Ordering::Relaxed), longest)
    }
}

async fn consume(
    database: Database,
    shared: Arc<Shared>,
    mut known: Vec<Uuid>,
    seed: u64,
) -> (Duration, Instant) {
    // The server logs longer waits for a lock. The test insert gives up sooner, so that a consumer
    // never loses a deadlock with it.
    let options = database
        .options
        .clone()
        .options([("deadlock_timeout", "250ms"), ("log_lock_waits", "on")]);
    let mut connection = options.connect().await.unwrap();
    let mut random = StdRng::seed_from_u64(seed);
    let mut longest = (Duration::ZERO, Instant::now());
    while !shared.stop.is_cancelled() {
        let style = *Style::ALL.choose(&mut random).unwrap();
        let mut new: Vec<Uuid> = (0..random.random_range(1..5))
            .map(|_| Uuid::from_u128(random.random()))
            .collect();
        new.sort();
        let again = shared
            .recognises
            .load(Ordering::Relaxed)
            .then(|| *known.choose(&mut random).unwrap());
        let ids: Vec<Uuid> = again.into_iter().chain(new.iter().copied()).collect();
        let mut transaction = connection.begin().await.unwrap();
        let start = Instant::now();
        let mut processed = process(&mut transaction, style, &ids).await.unwrap();
        longest = longest.max((start.elapsed(), start));
        transaction.commit().await.unwrap();
        processed.sort();
        assert_eq!(processed, new);
        shared.created.fetch_add(new.len(), Ordering::Relaxed);
        known.extend(new);
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    longest
}
