//! Decides whether a table can be adopted, plans the steps, and applies them.

use std::time::Duration;

use serde::Serialize;
use uuid::Uuid;

use super::{
    choose_key::choose_key,
    facts::{Definitions, Source},
    refusals,
    step::AdoptionStep,
    switch::Switch,
    undo, warnings,
    worth::{self, Worth},
};
use crate::{
    error::{Error, ErrorKind, Result},
    inbox::{Bound, Identifier, PartitionBy, Policy, QualifiedName, Settings, StoredPolicy},
    inspect::{Inbox, Key, Parent, Relation, fit},
    postgres::{
        Part, Role, Session, Store, advisory_locks, catalog,
        ddl::{comments, keep_while, schemas},
        retries, sql,
        store::{self, inboxes},
    },
    run::Context,
};

/// Inserts wait together with an exclusive lock, so each wait is short and repeated.
const LOCK_RETRIES: usize = 50;

pub(crate) struct Adoption {
    pub(crate) context: Context,
    pub(crate) name: QualifiedName,
    /// Empty if the key is to be read from the table.
    pub(crate) key: Vec<Identifier>,
    pub(crate) settings: Settings,
    /// The longest that inserts wait at a time.
    pub(crate) lock_timeout: Duration,
    /// Whether the operator has confirmed that the subscribers of the table are prepared.
    pub(crate) are_subscribers_ready: bool,
}

#[derive(Default, Serialize)]
pub(crate) struct AdoptionPlan {
    pub(crate) key: Vec<Identifier>,
    pub(crate) bytes: i64,
    /// `None` if the table has partitions already.
    pub(crate) worth: Option<Worth>,
    pub(crate) warnings: Vec<String>,
    /// What the operator must confirm, if the table is published.
    #[serde(skip)]
    subscribers: Option<String>,
    /// Empty if the table is an inbox already.
    pub(crate) steps: Vec<AdoptionStep>,
}

impl Adoption {
    /// Decides, and changes nothing. The error has all reasons for a refusal.
    pub(crate) async fn plan(&self, session: &mut Session) -> Result<AdoptionPlan> {
        let table = catalog::table(session, &self.name).await?;
        if let Ok(key) = fit(&table, self.settings.partition_by) {
            let key = self.key_of_partitioned(&table, key)?;
            return self.plan_to_manage(session, table, key).await;
        }
        let source = Source::read(session, &table).await?;
        let worth = worth::assess(session, &table, &source, &self.settings).await?;
        let key = self.decide(&table, &source, worth.as_ref())?;
        let inbox = self.describe(&table, &source, key);
        schemas::require_free_names(session, &inbox).await?;
        let mut steps = prepare(session, &inbox).await?;
        let definitions = Definitions::read(session, &table).await?;
        let today = catalog::today(session).await?;
        let switch = Switch {
            table: &table,
            inbox: &inbox,
            source: &source,
            definitions,
            today,
            lock_timeout: self.lock_timeout,
        };
        steps.extend(switch.steps());
        let subscribers = refusals::of_subscribers(&source);
        let mut warnings = Vec::from_iter(subscribers.iter().map(|text| format!("{text}.")));
        warnings.extend(warnings::of_old_table(&switch));
        warnings.extend(warnings::collect(session, &inbox, &source).await);
        Ok(AdoptionPlan {
            key: inbox.key.names(),
            bytes: source.bytes,
            worth,
            warnings,
            subscribers,
            steps,
        })
    }

    /// Applies the steps that are left. `progress` gets the title of each when it begins.
    pub(crate) async fn apply(&self, mut session: Session, progress: impl Fn(&str)) -> Result<()> {
        let table = self.lock(&mut session).await?;
        let subscribers = self.plan(&mut session).await?.subscribers;
        if let Some(reason) = subscribers.filter(|_| !self.are_subscribers_ready) {
            return Err(Error::refused("nothing was changed", reason));
        }
        Store::install(&mut session, &[&table]).await?;
        // The steps can take hours, and the other inboxes need their runs meanwhile.
        advisory_locks::release_run_lock(&mut session).await?;
        // Each step is planned again, because the table may have changed during the last one.
        while let Some(step) = self.plan(&mut session).await?.steps.first() {
            progress(&step.title);
            apply_step(&mut session, &table, step).await?;
        }
        self.record(&mut session, "adopt").await
    }

    pub(crate) async fn undo(&self, mut session: Session) -> Result<()> {
        let table = self.lock(&mut session).await?;
        let step = undo::plan(&mut session, &table, self.lock_timeout).await?;
        Store::install(&mut session, &[&table]).await?;
        apply_step(&mut session, &table, &step).await?;
        self.record(&mut session, "undo the adoption of").await
    }

    async fn record(&self, session: &mut Session, verb: &str) -> Result<()> {
        let text = format!("{verb} {}", self.name);
        let event = self.context.event(Some(&self.name), text);
        store::write(session, vec![event]).await
    }

    /// Waits for other adoptions, also for a statement of one that was killed, and then for runs.
    async fn lock(&self, session: &mut Session) -> Result<Parent> {
        advisory_locks::acquire_adoption_lock(session).await?;
        advisory_locks::acquire_run_lock(session).await?;
        // A killed process's statement then ends soon. Not every platform has this setting.
        let check = sql!("select set_config('client_connection_check_interval', '5s', false)");
        let _ = session.fetch_value::<String>(&Role::Login, check).await;
        catalog::table(session, &self.name).await
    }

    /// The key of a table that is partitioned as an inbox is. `--key` can choose another one only
    /// for a UUIDv7 table that is not an inbox yet, and never a narrower one than the table has.
    fn key_of_partitioned(&self, table: &Parent, found: Key) -> Result<Key> {
        let wanted = Key::new(table, &self.key);
        if self.key.is_empty() || wanted.as_ref().is_some_and(|key| key.is_same(&found)) {
            return Ok(found);
        }
        let can_choose = !table.is_guarded() && !table.is_managed();
        let mut own = Key::all_with_id(table).into_iter();
        let chosen = wanted.and_then(|wanted| own.find(|key| key.is_same(&wanted)));
        chosen.filter(|_| can_choose).ok_or_else(|| {
            Error::refused(
                format!("the key of {} is {found}, and cannot be changed", self.name),
                "Leave out --key",
            )
        })
    }

    /// The key of a table that can be adopted.
    fn decide(&self, table: &Parent, source: &Source, worth: Option<&Worth>) -> Result<Key> {
        let mut reasons = refusals::of_table(table, source);
        reasons.extend(refusals::of_schema(table, source, &self.settings));
        let key = choose_key(table, source, &self.key).map_err(|reason| reasons.push(reason));
        if let Ok(key) = &key {
            reasons.extend(match self.settings.partition_by {
                Some(PartitionBy::MessageId) => refusals::of_uuid_key(key, source),
                _ => refusals::of_publication(table, key, source),
            });
        }
        key.ok().filter(|_| reasons.is_empty()).ok_or_else(|| {
            let mut text = format!("{} cannot be adopted:", self.name);
            text.extend(reasons.iter().map(|reason| format!("\n  - {reason}.")));
            text.extend(worth.map(|worth| format!("\nIs it worth it? {}", worth.answer)));
            Error::new(ErrorKind::Refused, text)
        })
    }

    /// The inbox as it will be, with the old table as its only partition.
    fn describe(&self, table: &Parent, source: &Source, key: Key) -> Inbox {
        let mut policy = Policy::default();
        let mut settings = self.settings.clone();
        if let Some(function) = source.day_function(table) {
            policy.partition_schema = Identifier(function.schema);
            settings.partition_schema = None;
        }
        let stored = StoredPolicy::new(Uuid::new_v4(), self.name.clone(), policy);
        let parent = Parent {
            objects: None,
            range_column: None,
            unique_indexes: Vec::new(),
            partitions: Vec::new(),
            ..table.clone()
        };
        let mut inbox = Inbox::planned(parent, key, stored, settings);
        let name = inbox.parent.range_column.clone().unwrap_or_default();
        let range_column = table.column(&name);
        inbox.parent.policy_comment = range_column.and_then(|column| column.comment.clone());

        let old = source.as_partition();
        inbox.stored.other_keys = inbox.key.other_indexes(&old).count();
        inbox.parent.partitions.push(old);
        inbox
    }

    /// For a table that has the shape of an inbox: one that was unmanaged, or that the user has
    /// partitioned by UUIDv7 ids.
    async fn plan_to_manage(
        &self,
        session: &mut Session,
        table: Parent,
        key: Key,
    ) -> Result<AdoptionPlan> {
        let mut plan = AdoptionPlan {
            key: key.names(),
            ..AdoptionPlan::default()
        };
        if table.is_managed() {
            return Ok(plan);
        }
        plan.bytes = Source::read(session, &table).await?.bytes;
        // Its days may have been kept for longer than the default.
        let policy = if table.partitions.is_empty() {
            Policy::default()
        } else {
            Policy::unknown()
        };
        let mut stored = StoredPolicy::new(Uuid::new_v4(), self.name.clone(), policy);
        stored.other_keys = key.count_other_keys(&table);
        if !table.is_guarded() {
            // A past day without a partition may have been removed.
            let today = catalog::today(session).await?;
            stored.removed_until = end_of_last_gap(&table).min(Bound::At(today.start()));
        }
        let settings = Settings {
            partition_by: table.partition_by(),
            ..self.settings.clone()
        };
        let inbox = Inbox::planned(table, key, stored, settings);
        let mut statements = comments::store_policy(&inbox);
        let days = inbox.parent.partitions.iter();
        let days = days.filter(|day| day.range().is_some());
        statements.extend(days.map(|day| comments::mark(&day.name)));
        statements.extend([inboxes::delete(&self.name), inboxes::save(&inbox.stored)]);
        plan.warnings = vec![
            warnings::expiry(&inbox, "Each partition"),
            "The comments of its partitions are replaced.".into(),
        ];
        plan.steps = prepare(session, &inbox).await?;
        plan.steps.push(AdoptionStep::online(
            "manage the table and its partitions",
            &inbox.parent,
            Part::Transaction(statements),
        ));
        Ok(plan)
    }
}

/// The start of the last partition that does not follow another directly.
fn end_of_last_gap(table: &Parent) -> Bound {
    let ranges = Vec::from_iter(table.attached().filter_map(Relation::range));
    let follows_gap = |from: &Bound| ranges.iter().all(|other| other.to != *from);
    let starts = ranges.iter().map(|range| range.from);
    starts.filter(follows_gap).max().unwrap_or(Bound::Min)
}

/// Checks the settings and the rights that later steps need, and plans the partitions' schema.
async fn prepare(session: &mut Session, inbox: &Inbox) -> Result<Vec<AdoptionStep>> {
    if let Some(condition) = &inbox.policy().keep_while {
        let validate = vec![keep_while::validate(inbox.name(), condition)];
        let result = session.execute_as(&inbox.parent.owner, validate).await;
        result.map_err(|error| error.context("keep_while"))?;
    }
    catalog::require_roles(session, &inbox.policy().consumer_roles).await?;
    let title = format!("create the schema {}", inbox.policy().partition_schema);
    let script = schemas::create_for(session, inbox).await?;
    Ok(Vec::from_iter(script.map(|script| AdoptionStep {
        title,
        is_exclusive: false,
        script,
    })))
}

async fn apply_step(session: &mut Session, table: &Parent, step: &AdoptionStep) -> Result<()> {
    let count = if step.is_exclusive { LOCK_RETRIES } else { 0 };
    let result = retries::execute(session, &step.script, table, count).await;
    result.map_err(|error| match error.kind {
        ErrorKind::Busy => error
            .context(&step.title)
            .with_hint("Try again later, or allow a longer --lock-timeout"),
        _ => error.context(&step.title),
    })
}

/// How far the build of an index is, such as `building index: scanning table, 43 %`.
pub(crate) async fn index_progress(session: &mut Session) -> Result<Option<String>> {
    let query = sql!(
        "select concat_ws(', ', phase,
           100 * greatest(blocks_done, tuples_done)
             / nullif(greatest(blocks_total, tuples_total), 0) || ' %',
           'session ' || nullif(current_locker_pid, 0))
         from pg_stat_progress_create_index join pg_stat_activity using (pid)
         where application_name = 'inboxd' and pg_stat_activity.datname = current_database()"
    );
    session.fetch_value(&Role::Login, query).await
}
