//! The watch: temporary triggers that show how consumers use a table, whatever privileges our
//! role has. It runs before an adoption, to find statements that would break, and after it, to
//! confirm that inserts go on.
//!
//! A watch that was left behind is harmless. Its triggers have a deadline, and the next command
//! that changes anything removes it.

use std::{collections::BTreeMap, time::Duration};

use serde::Deserialize;
use strum::VariantArray;
use tokio::time::{Instant, sleep};

use super::{
    breaking_statements::{BreakingKind, SUSPECT, Search, Text, breaking_kinds_sql},
    facts::Source,
    report::{Finding, Report},
    step::AdoptionStep,
    traffic::Traffic,
};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Identifier, Key, Parent, QualifiedName},
    postgres::{
        Database, Role, Session, Sql, advisory_locks, catalog,
        ddl::{grants, lock_limits::SHORT_LOCK_TIMEOUT},
        key_sql, sql, sql_file,
    },
};

/// The name of the statement trigger and of its function, which is in the table's schema.
pub(super) const NAME: &str = "inboxd_watch";

// The names of the row triggers, by which `sql/adopt/watch.sql` tells them apart.
const KEY_TRIGGER: &str = "inboxd_watch_key_update";
const MOVE_TRIGGER: &str = "inboxd_watch_partition_move";

pub(super) const DEFAULT_LENGTH: Duration = Duration::from_secs(60);

/// A watch ends this long after the first statement that would break, since it cannot succeed.
const TIME_AFTER_FINDING: Duration = Duration::from_secs(3);

/// The longest watch that `--watch` accepts.
pub(crate) const MAX_WATCH_LENGTH: Duration = Duration::from_hours(7 * 24);

/// A watch that saw no insert suggests one that is this many times longer.
const LONGER_WATCH_FACTOR: u64 = 10;

/// The shortest watch that is suggested.
const MIN_LONGER_WATCH_MINUTES: u64 = 10;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// The trigger's deadline is this much later than the end of the watch, to allow for lock retries.
const DEADLINE_MARGIN: Duration = Duration::from_secs(60);

/// How often to look whether the session of an interrupted adoption has ended.
const REMOVAL_ATTEMPTS: u32 = 5;

pub(super) struct Watch<'a> {
    pub(super) table: &'a Parent,
    pub(super) lock_timeout: Duration,
}

/// The statements that the watch's triggers fire for.
#[derive(Clone, Copy)]
enum Events<'a> {
    AllChanges {
        key: Option<&'a Key>,
        partition_key: Option<&'a Key>,
    },
    Inserts,
}

/// The values of the watch's sequences.
#[derive(Deserialize)]
struct Reading {
    inserts: i64,
    others: i64,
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
        let events = Events::AllChanges {
            key,
            partition_key: partition_key.as_ref(),
        };
        self.install(session, events, length).await?;
        let seconds = length.as_secs();
        progress(&format!(
            "observe the consumers' statements for {seconds} s (--watch)"
        ));
        let traffic = self
            .record_traffic(session, search, length, progress)
            .await?;
        // The result of the watch is reported even if the trigger cannot be removed.
        let removal = self.uninstall(session).await;

        let report = check_traffic(&traffic, source, search, length);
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

    /// Installs the watch until an insert succeeds. Returns `false` if none does within
    /// `max_silence`.
    pub(super) async fn wait_for_insert(
        &self,
        session: &mut Session,
        max_silence: Duration,
    ) -> Result<bool> {
        // A trigger on updates would also fire for the guard's moves.
        self.install(session, Events::Inserts, max_silence).await?;

        let deadline = Instant::now() + max_silence;
        let mut has_insert = false;
        while !has_insert && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            has_insert = self.read_sequences(session).await?.inserts > 0;
        }

        self.uninstall(session).await?;
        Ok(has_insert)
    }

    /// Reads the watch's sequences until its time is up.
    async fn record_traffic(
        &self,
        session: &mut Session,
        search: &Search<'_>,
        length: Duration,
        progress: &impl Fn(&str),
    ) -> Result<Traffic> {
        let start = Instant::now();
        let mut end = length;
        let mut next_progress = PROGRESS_INTERVAL;
        let mut traffic = Traffic::default();
        while traffic.elapsed < end {
            sleep(POLL_INTERVAL).await;
            let reading = self.read_sequences(session).await?;
            traffic.record(start.elapsed(), reading.inserts, reading.others);
            for (kind, role) in reading.roles {
                if let Some(role) = role
                    && search.breaks(kind)
                {
                    traffic.breaking.insert((role, kind));
                }
            }

            // The adoption will be refused, so the rest of the watch would only delay that.
            if !traffic.breaking.is_empty() && !search.is_overridden {
                end = end.min(traffic.elapsed + TIME_AFTER_FINDING);
            }
            if traffic.elapsed >= next_progress && traffic.elapsed < end {
                progress(&format!("  {}", traffic.summary()));
                next_progress = traffic.elapsed + PROGRESS_INTERVAL;
            }
        }
        Ok(traffic)
    }

    /// Installs the triggers. They switch themselves off a little after `length`.
    async fn install(
        &self,
        session: &mut Session,
        events: Events<'_>,
        length: Duration,
    ) -> Result<()> {
        let deadline = catalog::server_state(session).await?.now + length + DEADLINE_MARGIN;
        let is_active = sql!("clock_timestamp() < {deadline}", deadline);

        let mut triggers = Vec::new();
        let events = match events {
            Events::AllChanges { key, partition_key } => {
                triggers.extend(self.row_trigger_sql(KEY_TRIGGER, key, &is_active));
                triggers.extend(self.row_trigger_sql(MOVE_TRIGGER, partition_key, &is_active));
                sql!("insert or update or delete")
            }
            Events::Inserts => sql!("insert"),
        };
        triggers.push(sql!(
            "create or replace trigger inboxd_watch after {events} on {table}
when ({is_active}) execute function {function}()",
            events,
            table = self.table.name,
            is_active,
            function = self.function_name(),
        ));

        let step = AdoptionStep::exclusive(
            "add the temporary trigger that observes statements",
            self.table,
            self.lock_timeout,
            self.create_objects_sql(),
            triggers,
        );
        step.apply(session, self.table).await
    }

    /// Creates a trigger for the rows whose `key` changes. It is a `before` trigger, because
    /// `after update` does not fire for a row that changes its partition.
    fn row_trigger_sql(&self, name: &str, key: Option<&Key>, is_active: &Sql) -> Option<Sql> {
        let key = key?;
        Some(sql!(
            "create or replace trigger {name} before update of {columns} on {table} for each row
when ({is_active} and record_image_ne(row({old}), row({new}))) execute function {function}()",
            name = Identifier(name.into()),
            columns = key.names(),
            table = self.table.name,
            is_active,
            old = key_sql::fields(key, "old"),
            new = key_sql::fields(key, "new"),
            function = self.function_name(),
        ))
    }

    /// The statements that create the trigger's function, and the sequences in which it counts.
    fn create_objects_sql(&self) -> Vec<Sql> {
        let table = &self.table.name;
        let function = self.function_name();
        let sequences = self.sequence_names();

        let mut statements = vec![sql!("drop sequence if exists {sequences}", sequences)];
        for name in &sequences {
            statements.push(sql!("create sequence {name}", name));
        }
        let names: Vec<&QualifiedName> = sequences.iter().collect();
        statements.push(grants::revoke_all_on_relations_sql(&names));

        statements.push(sql!(
            sql_file!("adopt/watch"),
            function,
            schema = table.schema,
            breaking_kinds = breaking_kinds_sql(table, Text::Statement),
            SUSPECT,
        ));
        statements.push(grants::revoke_all_on_function_sql(&function));
        statements
    }

    /// Reads the two counters, and for each breaking kind the role whose OID its sequence holds.
    async fn read_sequences(&self, session: &mut Session) -> Result<Reading> {
        let mut roles = Vec::new();
        for kind in BreakingKind::VARIANTS {
            let name: &str = kind.into();
            let oid = self.last_value_sql(name);
            roles.push(sql!("{name}, pg_get_userbyid({oid}::oid)", name, oid));
        }

        let query = sql!(
            "select coalesce({inserts}, 0) as inserts, coalesce({others}, 0) as others,
               json_build_object({roles}) as roles",
            inserts = self.last_value_sql("inserts"),
            others = self.last_value_sql("others"),
            roles,
        );
        let owner = Role::owner(&self.table.owner);
        session.fetch_one(&owner, query).await
    }

    /// Removes the triggers, their function and the sequences. `cascade` drops the row triggers.
    async fn uninstall(&self, session: &mut Session) -> Result<()> {
        let table = &self.table.name;
        let remove = vec![
            sql!("drop trigger if exists inboxd_watch on {table}", table),
            sql!(
                "drop function if exists {name}() cascade",
                name = self.function_name()
            ),
            sql!(
                "drop sequence if exists {names}",
                names = self.sequence_names()
            ),
        ];
        let title = format!("remove the temporary trigger inboxd_watch from {table}");
        let before_lock = Vec::new();
        let step =
            AdoptionStep::exclusive(title, self.table, self.lock_timeout, before_lock, remove);
        step.apply(session, self.table).await
    }

    fn function_name(&self) -> QualifiedName {
        self.table.name.sibling(NAME)
    }

    fn sequence_name(&self, suffix: &str) -> QualifiedName {
        self.table.name.sibling(format!("{NAME}_{suffix}"))
    }

    /// The names of all the watch's sequences: one for each breaking kind, and the two counters.
    fn sequence_names(&self) -> Vec<QualifiedName> {
        let mut sequences = Vec::new();
        for kind in BreakingKind::VARIANTS {
            sequences.push(self.sequence_name(kind.into()));
        }
        sequences.push(self.sequence_name("inserts"));
        sequences.push(self.sequence_name("others"));
        sequences
    }

    /// An expression for the value of one of the watch's sequences. It is null until the first use.
    fn last_value_sql(&self, suffix: &str) -> Sql {
        let sequence = self.sequence_name(suffix).quoted();
        sql!("pg_sequence_last_value({sequence})", sequence)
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
