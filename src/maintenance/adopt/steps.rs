//! What separates a table in use from an inbox, and the steps that remain.

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Adoption;
use crate::{
    inbox::{Day, Identifier, MARKER, PartitionBy, Policy, QualifiedName, StoredPolicy, Table},
    postgres::{
        DbError, ErrorKind, Part, Role, Script, Session, Sql, catalog, ddl, guard::Guard, messages,
        sql, sql_file, store::inboxes,
    },
};

/// The old table takes rows up to this many days from now.
const DAYS_UNTIL_DEADLINE: i64 = 7;

/// Building an index and reading the old rows take as long as they take.
const NO_HURRY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Deserialize)]
pub(super) struct Adoptable {
    /// The name that the table gets as a partition.
    old_name: String,
    names_like_ours: Vec<String>,
    /// The statements that give its comment, its privileges and its sequences to the new table.
    belongings: Vec<String>,
    invalid_indexes: Vec<QualifiedName>,
    missing_indexes: Vec<(QualifiedName, String)>,
    has_optional_columns: bool,
    missing_defaults: Vec<String>,
    covered_until: Option<DateTime<Utc>>,
    obstacles: Vec<String>,
    validated: bool,
}

#[derive(Serialize)]
pub(crate) struct AdoptionStep {
    pub(crate) title: String,
    /// What inserts notice of it.
    pub(crate) effect: String,
    #[serde(rename = "statements")]
    pub(crate) script: Script,
}

impl Adoptable {
    pub(super) async fn read(session: &mut Session, table: &Table) -> Result<Self, DbError> {
        let query = sql!(sql_file!("catalog/adoptable"), table = table.name.quoted());
        session
            .fetch_one(&Role::owner_or_login(&table.owner), query)
            .await
    }

    /// The obstacles, and the steps: an index, a validated constraint, and the exchange.
    pub(super) async fn plan(
        &self,
        session: &mut Session,
        table: &Table,
        adoption: &Adoption,
    ) -> Result<(Vec<String>, Vec<AdoptionStep>), DbError> {
        let now = catalog::server_state(session).await?.now;
        if table.is_managed()
            || table
                .adoption_deadline
                .is_some_and(|deadline| deadline <= now)
        {
            return Ok((Vec::new(), self.steps_back(table, adoption)));
        }
        let obstacles = self
            .obstacles(session, table, adoption, Day::containing(now))
            .await?;
        if !obstacles.is_empty() {
            return Ok((obstacles, Vec::new()));
        }
        let week = Day::containing(now).plus(DAYS_UNTIL_DEADLINE);
        let last = self
            .covered_until
            .map_or(week, |end| Day::containing(end).min(week));
        let deadline = table.adoption_deadline.unwrap_or(last.start());
        let mut steps = self.prepare(table, adoption, deadline);
        steps.push(self.exchange(Guard::new(session, table).await?, table, adoption, deadline));
        Ok((obstacles, steps))
    }

    async fn obstacles(
        &self,
        session: &mut Session,
        table: &Table,
        adoption: &Adoption,
        today: Day,
    ) -> Result<Vec<String>, DbError> {
        let mut obstacles = self.obstacles.clone();
        if adoption.settings.partition_by == Some(PartitionBy::MessageId) {
            obstacles
                .push("it can only be partitioned by processed_at: change partition_by".into());
        }
        if table.adoption_deadline.is_some() {
            return Ok(obstacles);
        }
        if self
            .covered_until
            .is_some_and(|end| end < today.plus(1).end())
        {
            obstacles.push("its partitions end soon: create those of today and tomorrow".into());
        }
        if obstacles.is_empty() && table.guard.is_none() {
            let trial = sql!(
                "do $body$ begin {insert}; raise sqlstate 'IX000';
                 exception when sqlstate 'IX000' then end $body$",
                insert =
                    messages::insert_own_row(&table.name, PartitionBy::ProcessedAt, today.into()),
            );
            match session
                .execute(&Script::transaction(Role::owner(&table.owner), vec![trial]))
                .await
            {
                Err(error) if error.kind == ErrorKind::InvalidData => {
                    obstacles.push(format!(
                        "it must accept a row with the topic 'inboxd': {error}"
                    ));
                }
                result => result?,
            }
        }
        Ok(obstacles)
    }

    fn prepare(
        &self,
        facts: &Table,
        adoption: &Adoption,
        deadline: DateTime<Utc>,
    ) -> Vec<AdoptionStep> {
        let table = &facts.name;
        let mut steps = self.drop_interrupted_indexes(facts);
        for (part, kind) in &self.missing_indexes {
            let create = sql!(
                "create {kind} concurrently on {part} (message_id)",
                kind = Sql::from_catalog(kind),
                part
            );
            steps.push(online(
                facts,
                format!("find messages in {part} by an index"),
                Part::Standalone(create),
            ));
        }
        if facts.adoption_deadline.is_none() {
            let mut changes: Vec<_> = self
                .missing_defaults
                .iter()
                .map(|text| Sql::from_catalog(text))
                .collect();
            changes.push(sql!(
                "add constraint inboxd_adopt check (message_id is not null and topic is not null \
                 and processed_at is not null and processed_at < {deadline}) not valid",
                deadline
            ));
            let mut statements = vec![sql!("alter table {table} {changes}", table, changes)];
            if facts.guard.is_some() {
                statements.push(sql!(
                    "delete from {table} where message_id = {own} and processed_at >= {deadline}",
                    table,
                    own = Uuid::max(),
                    deadline
                ));
            }
            let title = format!(
                "refuse rows without a topic or a time, and all rows from {} on",
                Day::containing(deadline)
            );
            steps.push(exclusive(facts, adoption, title, Vec::new(), statements));
        }
        if !self.validated {
            if self.has_optional_columns {
                let fill = sql!(
                    sql_file!("templates/fill_missing"),
                    table,
                    name = table.quoted()
                );
                steps.push(online(
                    facts,
                    "fill in missing times and topics".into(),
                    Part::Standalone(fill),
                ));
            }
            let validate = sql!(
                "alter table {table} validate constraint inboxd_adopt",
                table
            );
            steps.push(online(
                facts,
                "check the old rows".into(),
                Part::Transaction(vec![validate]),
            ));
        }
        steps
    }

    pub(super) fn steps_back(&self, table: &Table, adoption: &Adoption) -> Vec<AdoptionStep> {
        let mut steps = self.drop_interrupted_indexes(table);
        if table.adoption_deadline.is_some() {
            let drop = sql!(
                "alter table {table} drop constraint inboxd_adopt",
                table = table.name
            );
            steps.push(exclusive(
                table,
                adoption,
                "accept rows of all days again".into(),
                Vec::new(),
                vec![drop],
            ));
        }
        steps
    }

    fn drop_interrupted_indexes(&self, table: &Table) -> Vec<AdoptionStep> {
        let drop = |index| {
            let statement = sql!("drop index concurrently {index}", index);
            online(
                table,
                format!("drop {index}, whose build was interrupted"),
                Part::Standalone(statement),
            )
        };
        self.invalid_indexes.iter().map(drop).collect()
    }

    fn exchange(
        &self,
        mut guard: Guard,
        facts: &Table,
        adoption: &Adoption,
        deadline: DateTime<Utc>,
    ) -> AdoptionStep {
        let table = &facts.name;
        let old = table.sibling(&self.old_name);
        let stored = StoredPolicy::new(
            Uuid::new_v4(),
            table.clone(),
            Policy::default().with(&adoption.settings),
        );
        let mut statements = vec![sql!(
            "alter table {table} alter message_id set not null, alter topic set not null,
      alter processed_at set not null;
    alter table {table} rename to {old_name};
    create table {table} (like {old} including defaults including constraints including generated
      including storage including comments) partition by range (processed_at);
    alter table {table} drop constraint inboxd_adopt;
    alter table {table} alter processed_at set default clock_timestamp();
    alter table {table} attach partition {old} for values from (minvalue) to ({deadline});
    alter table {old} drop constraint inboxd_adopt;
    comment on table {old} is {MARKER};
    comment on column {table}.processed_at is {policy};
    drop trigger if exists inboxd_guard on {old}",
            table,
            old,
            old_name = Identifier(self.old_name.clone()),
            deadline,
            MARKER,
            policy = stored.to_comment(None),
        )];
        let first_of_ours = table
            .with_suffix(&Day::containing(deadline).underscored())
            .name;
        for name in self
            .names_like_ours
            .iter()
            .filter(|name| **name >= first_of_ours)
        {
            let new = Identifier(name.replacen(&table.name, &self.old_name, 1));
            statements.push(sql!(
                "alter table {part} rename to {new}",
                part = table.sibling(name),
                new
            ));
        }
        statements.push(guard.trigger());
        statements.extend(self.belongings.iter().map(|text| Sql::from_catalog(text)));
        let before = [
            guard.create(Some(deadline)),
            vec![inboxes::delete(table), inboxes::save(&stored)],
        ]
        .concat();
        let title = format!("make {table} an inbox, with the old table as its first partition");
        exclusive(facts, adoption, title, before, statements)
    }
}

fn online(table: &Table, title: String, part: Part) -> AdoptionStep {
    let script = Script::new(Role::owner(&table.owner), vec![part]);
    let script = Script {
        lock_timeout: NO_HURRY,
        statement_timeout: NO_HURRY,
        ..script
    };
    AdoptionStep {
        title,
        effect: "none".into(),
        script,
    }
}

/// A step that needs the table for itself, for a moment.
fn exclusive(
    facts: &Table,
    adoption: &Adoption,
    title: String,
    mut before: Vec<Sql>,
    locked: Vec<Sql>,
) -> AdoptionStep {
    let (table, timeout) = (&facts.name, adoption.lock_timeout);
    before.extend([
        // This waits for a vacuum or an index build, without blocking inserts.
        sql!("lock table {table} in share update exclusive mode", table),
        ddl::yield_to_dump(table, table),
        // Consumers would wait until the disk and the replicas have answered.
        sql!("set local synchronous_commit = off"),
        // One statement follows, so this limits how long inserts wait in all.
        sql!("set local statement_timeout = {timeout}", timeout),
        sql!(
            "do $body$ begin\n    lock table {table} in access exclusive mode;\n    {locked};\nend $body$",
            table,
            locked = Sql::join(locked, ";\n    "),
        ),
    ]);
    let effect = format!(
        "they wait for its exclusive lock, up to {} ms at a time",
        timeout.as_millis()
    );
    AdoptionStep {
        effect,
        ..online(facts, title, Part::Transaction(before))
    }
}
