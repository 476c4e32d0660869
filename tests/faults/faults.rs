//! What goes wrong beside the runs, and how it ends.

use std::time::Duration;

use chrono::TimeDelta;
use rand::RngExt;
use sqlx::PgConnection;

use crate::support::inbox::partitions;
use crate::support::inboxd;
use crate::world::World;

/// A fault that lasts until the end of a day.
pub(crate) struct Standing {
    pub(crate) until: i64,
    name: &'static str,
    /// Its open transaction ends with it.
    session: Option<PgConnection>,
    undo: Undo,
}

enum Undo {
    Nothing,
    Sql(String),
    Program(Vec<String>),
    HostClock,
}

/// Lets something happen. Returns it if it lasts.
pub(crate) async fn begin(world: &mut World, day: i64) -> Option<Standing> {
    let until = day + world.random.random_range(0..4);
    let standing = |name, session, undo| {
        Some(Standing {
            until,
            name,
            session,
            undo,
        })
    };
    let partitions = partitions(&world.admin).await;
    let today = format!("inbox_{}", world.now.format("%Y_%m_%d"));
    let past: Vec<&String> = partitions.keys().filter(|name| **name < today).collect();
    let any_past =
        (!past.is_empty()).then(|| past[world.random.random_range(0..past.len())].clone());
    let number = world.random.random_range(0..13);
    world.note(format!(
        "  fault {number} until day {until}, with {any_past:?}"
    ));
    match number {
        0 => {
            let session = transaction(
                world,
                "set transaction isolation level repeatable read; select count(*) from inbox",
            )
            .await;
            standing("a long reader", Some(session), Undo::Nothing)
        }
        1 if partitions.contains_key(&today) => {
            // The closing of a day waits for it.
            let insert = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'slow')";
            end_after(Duration::from_secs(2), transaction(world, insert).await);
            None
        }
        2 => {
            // As `analyze inbox` does. New partitions wait for it.
            let lock = "lock table inbox in share update exclusive mode";
            end_after(Duration::from_secs(3), transaction(world, lock).await);
            None
        }
        3 => {
            world
                .admin
                .execute("revoke create on schema inboxd_partitions from inboxd")
                .await;
            standing(
                "a revoked right",
                None,
                Undo::Sql("grant create on schema inboxd_partitions to inboxd".into()),
            )
        }
        4 => {
            let partition = any_past?;
            world
                .admin
                .execute(&format!(
                    "create or replace view dependent as table {partition}"
                ))
                .await;
            standing(
                "a dependent view",
                None,
                Undo::Sql("drop view if exists dependent".into()),
            )
        }
        5 if world.host_clock_error.is_zero() => {
            world.host_clock_error =
                TimeDelta::minutes(if world.random.random() { 50 } else { -50 });
            world.show(world.now);
            standing("clocks that differ", None, Undo::HostClock)
        }
        6 => {
            world.hold_or_release().await;
            None
        }
        7 => {
            let pause = inboxd(
                &world.service,
                &["pause", "--for", "20h", "--reason", "fault harness"],
            );
            if pause.clock(&world.host_clock).run().await.code != Some(0) {
                return None;
            }
            standing("a pause", None, Undo::Program(vec!["resume".into()]))
        }
        8 => {
            world.allowed.lock().unwrap().push("23514");
            let tomorrow = format!(
                "inbox_{}",
                (world.now + TimeDelta::days(1)).format("%Y_%m_%d")
            );
            if partitions.contains_key(&tomorrow) {
                world
                    .remove_by_hand(&tomorrow, &format!("drop table {tomorrow}"))
                    .await;
            }
            None
        }
        9 => {
            let partition = any_past?;
            let detach = format!("alter table inbox detach partition {partition}");
            world.remove_by_hand(&partition, &detach).await;
            None
        }
        10 => {
            world.leapt = true;
            wrong_clock(world, TimeDelta::days(40)).await;
            None
        }
        11 => {
            wrong_clock(world, TimeDelta::hours(-26)).await;
            None
        }
        _ => {
            let id = world
                .messages
                .lock()
                .unwrap()
                .any_processed(&mut world.random)?;
            world.messages.lock().unwrap().forgotten.insert(id);
            let forget = [
                "message",
                &id.to_string(),
                "--forget",
                "--reason",
                "fault harness",
            ];
            inboxd(&world.service, &forget)
                .clock(&world.host_clock)
                .run()
                .await;
            None
        }
    }
}

/// The clocks are wrong during one run, and right again.
async fn wrong_clock(world: &mut World, by: TimeDelta) {
    for time in [world.now + by, world.now] {
        world.show(time);
        world.run().await;
    }
}

/// An open transaction of a consumer or reader that has run these statements.
async fn transaction(world: &World, sql: &str) -> PgConnection {
    let mut session = world.admin.connect().await;
    sqlx::raw_sql(sqlx::AssertSqlSafe(format!(
        "begin; set application_name = consumer; {sql}"
    )))
    .execute(&mut session)
    .await
    .unwrap();
    session
}

fn end_after(time: Duration, session: PgConnection) {
    tokio::spawn(async move {
        tokio::time::sleep(time).await;
        drop(session);
    });
}

impl Standing {
    pub(crate) async fn end(self, world: &mut World) {
        world.note(format!("  the end of {}", self.name));
        drop(self.session);
        match self.undo {
            Undo::Nothing => {}
            Undo::Sql(sql) => world.admin.execute(&sql).await,
            Undo::Program(arguments) => {
                let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
                inboxd(&world.service, &arguments)
                    .clock(&world.host_clock)
                    .run()
                    .await;
            }
            Undo::HostClock => {
                world.host_clock_error = TimeDelta::zero();
                world.show(world.now);
            }
        }
    }
}
