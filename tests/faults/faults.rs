//! What goes wrong beside the runs, and how it ends.

use std::time::Duration;

use chrono::TimeDelta;
use rand::RngExt;
use rand::seq::IndexedRandom;
use sqlx::PgConnection;

use crate::support::filter::{insert_many, without_guard};
use crate::support::inbox::partitions;
use crate::support::scenario::attempt;
use crate::world::World;

#[derive(Debug, Clone, Copy)]
enum Fault {
    LongReader,
    /// The closing of a partition waits for it.
    SlowWriter,
    /// New partitions wait for its lock.
    Analyze,
    RevokedPrivilege,
    DependentView,
    DifferentClocks,
    HoldOrRelease,
    Pause,
    DroppedTomorrow,
    DetachedPartition,
    ClockAhead,
    ClockBehind,
    ForgottenMessage,
    OtherRetention,
    Burst,
    QuietDay,
    UndoAndAdopt,
}

const FAULTS: [Fault; 19] = [
    Fault::LongReader,
    Fault::SlowWriter,
    Fault::Analyze,
    Fault::RevokedPrivilege,
    Fault::DependentView,
    Fault::DifferentClocks,
    Fault::HoldOrRelease,
    Fault::Pause,
    Fault::DroppedTomorrow,
    Fault::DetachedPartition,
    Fault::ClockAhead,
    Fault::ClockBehind,
    Fault::ForgottenMessage,
    Fault::Burst,
    Fault::QuietDay,
    // Twice as often as the others, so that one change is often followed by another.
    Fault::OtherRetention,
    Fault::OtherRetention,
    // Twice as often as the others, because most undos are killed before their end.
    Fault::UndoAndAdopt,
    Fault::UndoAndAdopt,
];

/// With these retentions, a segment of the filter has one, two or three days.
const RETENTION_DAYS: [i64; 4] = [7, 8, 13, 20];

/// Many times the messages of an ordinary day. More would slow down the check after each run.
const BURST: u32 = 10_000;

/// Ends [`Fault::RevokedPrivilege`], whose schema an undo may have dropped meanwhile.
pub(crate) const GRANT_CREATE: &str = "
    do $$ declare name name; begin
      for name in select nspname from pg_namespace where nspname ^@ 'inboxd_partitions' loop
        execute format('grant create on schema %I to inboxd', name);
      end loop;
    end $$";

/// A fault that lasts until the end of a day.
pub(crate) struct Standing {
    pub(crate) until: i64,
    fault: Fault,
    undo: Undo,
}

enum Undo {
    Disconnect(PgConnection),
    Sql(&'static str),
    Resume,
    HostClock,
    Traffic,
}

/// Injects a random fault. Returns it if it lasts.
pub(crate) async fn begin(world: &mut World, day_number: i64) -> Option<Standing> {
    let today = world.partition_name(0);
    let names = partitions(&world.admin).await.into_keys();
    let past: Vec<String> = names.filter(|name| *name < today).collect();
    let past = past.choose(&mut world.random);
    let fault = *FAULTS.choose(&mut world.random).unwrap();
    let until = match fault {
        Fault::QuietDay => day_number + 1,
        _ => day_number + world.random.random_range(0..4),
    };
    world.note(format!("  {fault:?} until day {until}, with {past:?}"));
    let undo = inject(world, fault, past).await?;
    Some(Standing { until, fault, undo })
}

/// `past` is the partition of an earlier day, if there is one.
async fn inject(world: &mut World, fault: Fault, past: Option<&String>) -> Option<Undo> {
    let partitions = partitions(&world.admin).await;
    match fault {
        Fault::LongReader => {
            let read =
                "set transaction isolation level repeatable read; select count(*) from inbox";
            return Some(Undo::Disconnect(transaction(world, read).await));
        }
        Fault::SlowWriter if partitions.contains_key(&world.partition_name(0)) => {
            let insert = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'slow')";
            end_after(Duration::from_secs(2), transaction(world, insert).await);
        }
        Fault::Analyze => {
            let lock = "lock table inbox in share update exclusive mode";
            end_after(Duration::from_secs(3), transaction(world, lock).await);
        }
        Fault::RevokedPrivilege => {
            let revoke = format!("revoke create on schema {} from inboxd", world.schema);
            world.admin.execute(&revoke).await;
            return Some(Undo::Sql(GRANT_CREATE));
        }
        Fault::DependentView => {
            let view = format!("create or replace view dependent as table {}", past?);
            world.admin.execute(&view).await;
            return Some(Undo::Sql("drop view if exists dependent"));
        }
        Fault::DifferentClocks if world.host_clock_error.is_zero() => {
            let minutes = if world.random.random() { 50 } else { -50 };
            world.host_clock_error = TimeDelta::minutes(minutes);
            world.show(world.now);
            return Some(Undo::HostClock);
        }
        Fault::UndoAndAdopt => world.undo_and_adopt().await,
        Fault::HoldOrRelease => world.hold_or_release().await,
        Fault::Pause => {
            let pause = ["pause", "--for", "20h", "--reason", "fault harness"];
            return (world.command(&pause).await.code == Some(0)).then_some(Undo::Resume);
        }
        Fault::DroppedTomorrow => {
            world.allowed.lock().unwrap().push("23514");
            let tomorrow = world.partition_name(1);
            // The hold would be dropped together with its partition.
            if partitions.contains_key(&tomorrow) && world.held.as_ref() != Some(&tomorrow) {
                let drop = format!("drop table {tomorrow}");
                world.remove_by_hand(&tomorrow, &drop).await;
                let day = world.now + TimeDelta::days(1);
                world.dropped_days.push(day.date_naive());
            }
        }
        Fault::DetachedPartition => {
            let detach = format!("alter table inbox detach partition {}", past?);
            world.remove_by_hand(past?, &detach).await;
        }
        Fault::ClockAhead => {
            world.was_far_ahead = true;
            wrong_clock(world, TimeDelta::days(40)).await;
        }
        Fault::ClockBehind => wrong_clock(world, TimeDelta::hours(-26)).await,
        Fault::OtherRetention => {
            let days = *RETENTION_DAYS.choose(&mut world.random).unwrap();
            world.change_retention(days).await;
        }
        Fault::Burst if !world.had_burst => {
            // It fails if a person has dropped today's partition.
            let loaded = attempt(&world.admin, &without_guard(&insert_many(BURST))).await;
            world.note(format!("  the burst: {loaded:?}"));
            world.had_burst = loaded.is_ok();
        }
        Fault::QuietDay => {
            world.messages.lock().unwrap().is_quiet = true;
            return Some(Undo::Traffic);
        }
        // This also replaces a fault that is not possible now.
        Fault::ForgottenMessage | Fault::SlowWriter | Fault::DifferentClocks | Fault::Burst => {
            forget(world).await
        }
    }
    None
}

async fn forget(world: &mut World) {
    let id = world
        .messages
        .lock()
        .unwrap()
        .any_processed(&mut world.random);
    if let Some(id) = id {
        world.messages.lock().unwrap().forgotten.insert(id);
        let forget = ["message", &id.to_string(), "--forget", "--reason=fault"];
        world.command(&forget).await;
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
        world.note(format!("  the end of {:?}", self.fault));
        match self.undo {
            Undo::Disconnect(session) => drop(session),
            Undo::Sql(sql) => world.admin.execute(sql).await,
            Undo::Resume => drop(world.command(&["resume"]).await),
            Undo::Traffic => world.messages.lock().unwrap().is_quiet = false,
            Undo::HostClock => {
                world.host_clock_error = TimeDelta::zero();
                world.show(world.now);
            }
        }
    }
}
