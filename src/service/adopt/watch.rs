//! The watch: temporary triggers that show how consumers use a table, whatever privileges our
//! role has. It runs before an adoption, to find statements that would break, and after it, to
//! confirm that inserts continue.
//!
//! The triggers work only while the command keeps renewing their deadline. A watch that was left
//! behind therefore does nothing, until the next command that changes anything removes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::Deserialize;
use strum::VariantArray;
use tokio::time::{Instant, sleep};

use super::{
    breaking_statements::{BreakingKind, Search},
    facts::Source,
    report::{Finding, Report},
    step::AdoptionStep,
    traffic::{Outcome, Traffic},
    watch_objects::{LEASE_SECONDS, NAME, WatchObjects},
};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Identifier, Key, Parent, QualifiedName},
    postgres::{
        Database, Role, Session, Sql, advisory_locks, catalog,
        ddl::lock_limits::SHORT_LOCK_TIMEOUT, sql,
    },
};

pub(super) const DEFAULT_LENGTH: Duration = Duration::from_secs(60);

/// A watch ends this long after a statement that is certain to fail, since it cannot succeed.
const TIME_AFTER_FINDING: Duration = Duration::from_secs(3);

/// The longest watch that `--watch` accepts.
pub(crate) const MAX_WATCH_LENGTH: Duration = Duration::from_hours(7 * 24);

/// A watch that saw no insert suggests one that is this many times longer.
const LONGER_WATCH_FACTOR: u64 = 10;

/// The shortest watch that is suggested.
const MIN_LONGER_WATCH_MINUTES: u64 = 10;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// How often to look whether the session of an interrupted adoption has ended.
const REMOVAL_ATTEMPTS: u32 = 5;

pub(super) struct Watch<'a> {
    pub(super) table: &'a Parent,
    pub(super) lock_timeout: Duration,
    /// The remedy of the warning about updates. Without it, the watch gives no such warning.
    pub(super) cost_of_updates: Option<&'a str>,
}

/// The values of the watch's sequences.
#[derive(Deserialize)]
struct Reading {
    inserts: i64,
    updates: i64,
    others: i64,
    /// A transaction that has inserted a row. Only the watch after the conversion notes one.
    inserter: Option<i64>,
    /// The role that last sent each kind of statement.
    roles: BTreeMap<BreakingKind, Option<Identifier>>,
}

impl Watch<'_> {
    /// Watches for `length`. It fails if a statement would break, and if a table that has been used
    /// gets no insert.
    pub(super) async fn observe(
        &self,
        session: &mut Session,
        source: &Source,
        key: Option<&Key>,
        search: &Search<'_>,
        length: Duration,
        progress: &impl Fn(&str),
    ) -> Result<Traffic> {
        let partition_key = Key::new(self.table, &source.partition_columns);
        let triggers = self
            .objects()
            .observing_triggers_sql(key, partition_key.as_ref());
        self.install(session, triggers).await?;
        let seconds = length.as_secs();
        progress(&format!(
            "observe the consumers' statements for {seconds} s (--watch)"
        ));
        let traffic = self
            .record_traffic(session, search, length, progress)
            .await?;
        // The result of the watch is reported even if the trigger cannot be removed.
        let removal = self.uninstall(session).await;

        let mut report = check_traffic(&traffic, source, search, length);
        if traffic.has_updates {
            let cause = "the table's rows are updated, as seen during the observation period";
            report.add(
                self.cost_of_updates
                    .map(|cost| Finding::warning(cause, cost)),
            );
        }
        let warnings = report.findings_text();
        report.require_ready(format!("{} was not adopted.", self.table.name))?;
        removal?;

        let summary = format!(
            "  {}. Jobs that did not run during this observation period were not \
             checked.\n{warnings}",
            traffic.summary()
        );
        progress(summary.trim_end());
        Ok(traffic)
    }

    /// Watches the new inbox until an insert commits, or for `max_wait`. The caller must then
    /// call [`Self::uninstall`], which can have to wait for the same open transactions.
    pub(super) async fn wait_for_commit(
        &self,
        session: &mut Session,
        max_wait: Duration,
    ) -> Result<Outcome> {
        let triggers = self.objects().confirming_triggers_sql();
        self.install(session, triggers).await?;

        let deadline = Instant::now() + max_wait;
        let mut inserters = BTreeSet::new();
        let mut outcome = Outcome::Silence;
        while outcome != Outcome::Committed && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let reading = self.renew_and_read(session).await?;
            inserters.extend(reading.inserter);
            let query = sql!(
                "select array(select pg_xact_status(id::text::xid8)
                   from unnest(array[{inserters}]::bigint[]) as id)",
                inserters
            );
            let statuses: Vec<_> = session.fetch_value(&Role::Login, query).await?;
            outcome = Outcome::of(reading.inserts, &statuses);
        }
        Ok(outcome)
    }

    /// Reads the watch's sequences until its time is up.
    async fn record_traffic(
        &self,
        session: &mut Session,
        search: &Search<'_>,
        length: Duration,
        progress: &impl Fn(&str),
    ) -> Result<Traffic> {
        let lease = Duration::from_secs(LEASE_SECONDS.into());
        let mut renewed_at = Instant::now();
        let mut end = length;
        let mut next_progress = PROGRESS_INTERVAL;
        let mut traffic = Traffic::default();
        while traffic.elapsed < end {
            sleep(POLL_INTERVAL).await;
            let reading = self.renew_and_read(session).await?;
            // If this process was suspended, the time after the lease has not been observed.
            let elapsed = traffic.elapsed + renewed_at.elapsed().min(lease);
            renewed_at = Instant::now();
            traffic.record(elapsed, reading.inserts, reading.updates + reading.others);
            traffic.has_updates = reading.updates > 0;
            for (kind, role) in reading.roles {
                if let Some(role) = role
                    && search.breaks(kind)
                {
                    traffic.breaking.insert((role, kind));
                }
            }

            // The adoption will be refused, so the rest of the watch would only delay that. After a
            // `*`, the operator may choose `--ignore-statements`, and must know all that it hides.
            let is_hopeless = traffic
                .breaking
                .iter()
                .any(|(_, kind)| kind.is_certain_to_fail());
            if is_hopeless && !search.is_overridden {
                end = end.min(traffic.elapsed + TIME_AFTER_FINDING);
            }
            if traffic.elapsed >= next_progress && traffic.elapsed < end {
                progress(&format!("  {}", traffic.summary()));
                next_progress = traffic.elapsed + PROGRESS_INTERVAL;
            }
        }
        Ok(traffic)
    }

    /// Creates the triggers with their objects, and starts the first lease.
    async fn install(&self, session: &mut Session, mut triggers: Vec<Sql>) -> Result<()> {
        let objects = self.objects();
        triggers.push(sql!("perform {renew}", renew = objects.renew_sql()));
        let step = AdoptionStep::exclusive(
            "add the temporary trigger that observes statements",
            self.table,
            self.lock_timeout,
            objects.create_sql(),
            triggers,
        );
        step.apply(session, self.table).await
    }

    /// Renews the lease, and reads the sequences. That of a breaking kind holds the OID of a role.
    async fn renew_and_read(&self, session: &mut Session) -> Result<Reading> {
        let objects = self.objects();
        let mut roles = Vec::new();
        for kind in BreakingKind::VARIANTS {
            let name: &str = kind.into();
            let oid = objects.last_value_sql(name);
            roles.push(sql!("{name}, pg_get_userbyid({oid}::oid)", name, oid));
        }

        let query = sql!(
            "select coalesce({inserts}, 0) as inserts, coalesce({updates}, 0) as updates,
               coalesce({others}, 0) as others, {inserter} as inserter,
               json_build_object({roles}) as roles
             from {renew}",
            inserts = objects.last_value_sql("inserts"),
            updates = objects.last_value_sql("updates"),
            others = objects.last_value_sql("others"),
            inserter = objects.last_value_sql("inserter"),
            roles,
            renew = objects.renew_sql(),
        );
        let owner = Role::owner(&self.table.owner);
        session.fetch_one(&owner, query).await
    }

    pub(super) async fn uninstall(&self, session: &mut Session) -> Result<()> {
        let table = &self.table.name;
        let title = format!("remove the temporary trigger {NAME} from {table}");
        let (before_lock, remove) = (Vec::new(), self.objects().drop_sql());
        let step =
            AdoptionStep::exclusive(title, self.table, self.lock_timeout, before_lock, remove);
        step.apply(session, self.table).await
    }

    fn objects(&self) -> WatchObjects<'_> {
        WatchObjects {
            table: &self.table.name,
        }
    }
}

/// Reports the breaking statements that a watch of `length` has seen, or that it saw no insert.
fn check_traffic(
    traffic: &Traffic,
    source: &Source,
    search: &Search<'_>,
    length: Duration,
) -> Report {
    let mut report = Report::default();
    for (role, kind) in &traffic.breaking {
        report.add([search.in_use_finding(role, *kind)]);
    }

    let lacks_evidence = traffic.inserts == 0 && !source.is_unused;
    // A breaking statement stops the adoption anyway, and may have ended the watch early.
    if lacks_evidence && report.is_ready() {
        report.add([explain_no_insert(length)]);
    }
    report
}

/// The finding for a watch that saw no insert. A quiet table proves nothing, because its consumers
/// may work in batches, or be stopped just now.
fn explain_no_insert(length: Duration) -> Finding {
    let max_minutes = MAX_WATCH_LENGTH.as_secs() / 60;
    let longer_minutes = (length.as_secs() * LONGER_WATCH_FACTOR)
        .div_ceil(60)
        .clamp(MIN_LONGER_WATCH_MINUTES, max_minutes);
    Finding::change(
        format!(
            "the table received no insert in {} s, so inboxd could not check the consumers' \
             statements",
            length.as_secs()
        ),
        format!(
            "Choose an observation period that is longer than your consumers' longest pause, such \
             as `--watch {longer_minutes}m`. If you have checked yourself that your consumers send \
             none of the failing statements in docs/differences.md, skip the observation period \
             with `--watch 0s`"
        ),
    )
}

/// Removes the watches of killed adoptions. The session must have the adoption lock.
pub(super) async fn remove_all(session: &mut Session, lock_timeout: Duration) -> Result<()> {
    for name in watched_tables(session).await? {
        let table = catalog::table(session, &name).await?;
        let watch = Watch {
            table: &table,
            lock_timeout,
            cost_of_updates: None,
        };
        watch.uninstall(session).await?;
    }
    Ok(())
}

/// Removes the watch of an adoption that was interrupted, but not that of one which is running.
/// A watch that stays is harmless, so a failure is only logged, and an unreachable server ignored.
pub(crate) async fn remove_abandoned_watch(database: &Database) {
    if let Err(error) = remove_unless_adopting(database).await
        && error.kind != ErrorKind::Unreachable
    {
        tracing::warn!("{error}");
    }
}

/// Removes all watches, unless another session keeps the adoption lock, and so may be using one.
async fn remove_unless_adopting(database: &Database) -> Result<()> {
    let mut session = database.connect().await?;
    // The session of an adoption that was interrupted just now needs a moment to end.
    for _ in 0..REMOVAL_ATTEMPTS {
        if watched_tables(&mut session).await?.is_empty() {
            return Ok(());
        }
        if advisory_locks::try_adoption_lock(&mut session).await? {
            return remove_all(&mut session, SHORT_LOCK_TIMEOUT).await;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The tables that have the watch's trigger, and whose owner the connected role can act as.
async fn watched_tables(session: &mut Session) -> Result<Vec<QualifiedName>> {
    let query = sql!(
        "select array(select tgrelid::regclass from pg_trigger
           join pg_class on pg_class.oid = tgrelid
           where tgname = {NAME} and pg_has_role(relowner, 'member'))",
        NAME
    );
    session.fetch_value(&Role::Login, query).await
}
