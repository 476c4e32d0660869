//! The watch: a statement trigger that shows how consumers use a table, whatever the rights of our
//! role are. It runs before an adoption, to find statements that would break, and after it, to
//! confirm that inserts go on.
//!
//! A watch that was left behind is harmless. Its trigger has a deadline, and the next command that
//! changes anything removes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::Deserialize;
use strum::VariantArray;
use tokio::time::{Instant, sleep};

use super::{
    breaking_statements::{Kind, Search, kinds_query},
    report::Report,
    step::AdoptionStep,
};
use crate::service::{
    error::Result,
    format,
    inbox::{Identifier, QualifiedName},
    inspect::Parent,
    postgres::{
        Database, Role, Session, Sql, advisory_locks, catalog,
        ddl::{grants, lock_limits::SHORT_LOCK_TIMEOUT},
        sql, sql_file,
    },
};

/// The name of the trigger and of its function, which is in the table's schema.
const NAME: &str = "inboxd_watch";

const DEFAULT_LENGTH: Duration = Duration::from_secs(60);

/// The default watch ends after this time if the table gets no statement. Any watch ends this long
/// after the first statement that would break.
const SHORT_LENGTH: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The trigger's deadline is this much later than the end of the watch, to allow for lock retries.
const DEADLINE_MARGIN: Duration = Duration::from_secs(60);

pub(super) struct Watch<'a> {
    pub(super) table: &'a Parent,
    pub(super) lock_timeout: Duration,
}

/// The values of the watch's sequences.
#[derive(Default, Deserialize)]
struct Reading {
    inserts: i64,
    others: i64,
    /// The role that last sent each kind of statement.
    roles: BTreeMap<Kind, Option<Identifier>>,
}

impl Watch<'_> {
    /// Watches for `length`, or for the default time, and fails if a statement would break.
    ///
    /// If inserts were flowing, it returns how long a silence would mean that they have stopped.
    pub(super) async fn look(
        &self,
        session: &mut Session,
        search: &Search<'_>,
        length: Option<Duration>,
        progress: &impl Fn(&str),
    ) -> Result<Option<Duration>> {
        let (may_end_if_idle, mut length) = (length.is_none(), length.unwrap_or(DEFAULT_LENGTH));
        let seconds = length.as_secs();
        self.begin(session, "insert or update or delete", length)
            .await?;
        progress(&format!(
            "watch the consumers' statements for up to {seconds} s (--watch)"
        ));

        let (start, mut found) = (Instant::now(), BTreeSet::new());
        let (mut last, mut last_insert, mut last_note) = (Reading::default(), start, start);
        let mut longest_gap = Duration::ZERO;
        while start.elapsed() < length {
            sleep(POLL_INTERVAL).await;
            let reading = self.read(session).await?;
            longest_gap = longest_gap.max(last_insert.elapsed());
            if reading.inserts != last.inserts {
                last_insert = Instant::now();
            }
            let roles = reading
                .roles
                .iter()
                .filter(|(kind, _)| search.breaks(**kind));
            found.extend(roles.filter_map(|(kind, role)| Some((role.clone()?, *kind))));
            if !found.is_empty() && !search.is_overridden {
                length = length.min(start.elapsed() + SHORT_LENGTH);
            }
            last = reading;
            if may_end_if_idle && last.inserts + last.others == 0 && start.elapsed() > SHORT_LENGTH
            {
                break;
            }
            if last_note.elapsed() > PROGRESS_INTERVAL {
                last_note = Instant::now();
                progress(&format!("  {}", last.summary(start.elapsed())));
            }
        }
        let watched = start.elapsed();
        let removal = self.end(session).await;

        let mut report = Report::default();
        report.add(found.iter().map(|(role, kind)| search.in_use(role, *kind)));
        let warnings = report.to_string();
        report.require_ready(format!(
            "{} was not adopted, because these statements would fail.",
            self.table.name
        ))?;
        removal?;
        let limit = if last.inserts + last.others == 0 {
            "So nothing is known about the consumers' statements"
        } else {
            "Jobs that did not run in this time were not checked"
        };
        progress(format!("  {}. {limit}.\n{warnings}", last.summary(watched)).trim_end());
        let is_flowing = last.inserts > 0 && longest_gap * 2 <= watched;
        Ok(is_flowing.then(|| (longest_gap * 4).clamp(PROGRESS_INTERVAL, DEFAULT_LENGTH * 2)))
    }

    /// Returns whether an insert succeeds within `max_silence`.
    pub(super) async fn sees_insert(
        &self,
        session: &mut Session,
        max_silence: Duration,
    ) -> Result<bool> {
        // A trigger on updates would also fire for the guard's moves.
        self.begin(session, "insert", max_silence).await?;
        let (deadline, mut has_insert) = (Instant::now() + max_silence, false);
        while !has_insert && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            has_insert = self.read(session).await?.inserts > 0;
        }
        self.end(session).await?;
        Ok(has_insert)
    }

    async fn begin(
        &self,
        session: &mut Session,
        events: &'static str,
        length: Duration,
    ) -> Result<()> {
        let (table, function) = (&self.table.name, self.table.name.sibling(NAME));
        let sequences = self.sequences();
        let mut before = vec![sql!("drop sequence if exists {sequences}", sequences)];
        before.extend(
            sequences
                .iter()
                .map(|name| sql!("create sequence {name}", name)),
        );
        before.extend([
            grants::revoke_all_on_relations(&Vec::from_iter(&sequences)),
            sql!(
                sql_file!("adopt/watch"),
                function,
                schema = table.schema,
                breaking_kinds = kinds_query(table),
            ),
            grants::revoke_all_on_function(&function, ""),
        ]);
        let trigger = sql!(
            "create or replace trigger inboxd_watch after {events} on {table}
when (clock_timestamp() < {deadline}) execute function {function}()",
            events = Sql::fixed(events),
            table,
            deadline = catalog::server_state(session).await?.now + length + DEADLINE_MARGIN,
            function,
        );
        let step = AdoptionStep::exclusive(
            "begin the watch",
            self.table,
            self.lock_timeout,
            before,
            vec![trigger],
        );
        step.apply(session, self.table).await
    }

    async fn read(&self, session: &mut Session) -> Result<Reading> {
        let value = |name| {
            let sequence = self.sequence(name).quoted();
            sql!("pg_sequence_last_value({sequence})", sequence)
        };
        let role = |kind: &Kind| {
            let name: &str = kind.into();
            sql!(
                "{name}, pg_get_userbyid({oid}::oid)",
                name,
                oid = value(name)
            )
        };
        let query = sql!(
            "select coalesce({inserts}, 0) as inserts, coalesce({others}, 0) as others,
               json_build_object({roles}) as roles",
            inserts = value("inserts"),
            others = value("others"),
            roles = Vec::from_iter(Kind::VARIANTS.iter().map(role)),
        );
        session
            .fetch_one(&Role::owner(&self.table.owner), query)
            .await
    }

    async fn end(&self, session: &mut Session) -> Result<()> {
        let remove = sql!(
            "drop trigger if exists inboxd_watch on {table};
drop function if exists {function}();\ndrop sequence if exists {sequences}",
            table = self.table.name,
            function = self.table.name.sibling(NAME),
            sequences = self.sequences(),
        );
        let title = format!("remove the watch from {}", self.table.name);
        let step = AdoptionStep::exclusive(
            title,
            self.table,
            self.lock_timeout,
            Vec::new(),
            vec![remove],
        );
        step.apply(session, self.table).await
    }

    fn sequence(&self, name: &str) -> QualifiedName {
        self.table.name.sibling(format!("{NAME}_{name}"))
    }

    fn sequences(&self) -> Vec<QualifiedName> {
        let kinds = Kind::VARIANTS.iter().map(|kind| kind.into());
        let names = kinds.chain(["inserts", "others"]);
        names.map(|name| self.sequence(name)).collect()
    }
}

impl Reading {
    /// `15 s: 1200 inserts, 3 updates or deletes`
    fn summary(&self, elapsed: Duration) -> String {
        let (seconds, inserts) = (elapsed.as_secs(), format::count(self.inserts, "insert"));
        format!("{seconds} s: {inserts}, {} updates or deletes", self.others)
    }
}

/// Removes the watches of killed adoptions. The session must have the adoption lock.
pub(super) async fn remove_all(session: &mut Session, lock_timeout: Duration) -> Result<()> {
    for name in watched_tables(session).await? {
        let table = &catalog::table(session, &name).await?;
        Watch {
            table,
            lock_timeout,
        }
        .end(session)
        .await?;
    }
    Ok(())
}

/// Removes the watch of an adoption that was interrupted, but not that of one which is running.
pub(crate) async fn remove_abandoned_watch(database: &Database) {
    let remove = async {
        let session = &mut database.connect().await?;
        // The session of an adoption that was interrupted just now needs a moment to end.
        for _ in 0..5 {
            if watched_tables(session).await?.is_empty() {
                break;
            } else if advisory_locks::try_adoption_lock(session).await? {
                return remove_all(session, SHORT_LOCK_TIMEOUT).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    match remove.await {
        Err(error) if error.kind != crate::service::error::ErrorKind::Unreachable => {
            tracing::warn!("{error}")
        }
        _ => {}
    }
}

async fn watched_tables(session: &mut Session) -> Result<Vec<QualifiedName>> {
    let query = sql!(
        "select array(select tgrelid::regclass from pg_trigger
           join pg_class on pg_class.oid = tgrelid
           where tgname = {NAME} and pg_has_role(relowner, 'member'))",
        NAME
    );
    session.fetch_value(&Role::Login, query).await
}
