//! Decides whether a table can be adopted, plans the steps, and applies them.

use std::time::Duration;

use serde::Serialize;
use uuid::Uuid;

use super::{
    breaking_statements::{self, Search},
    choose_key::choose_key,
    facts::{Definitions, Source},
    refusals,
    report::{Answer, Report},
    step::{AdoptionStep, lock_adoptions},
    switch::Switch,
    warnings,
    watch::{self, Watch},
    worth::{self, Worth},
};
use crate::service::{
    error::{Error, Result},
    format,
    inbox::{Bound, Day, Identifier, PartitionBy, Policy, QualifiedName, Settings, StoredPolicy},
    inspect::{Inbox, Key, Parent, Relation, fit},
    postgres::{
        Part, Session, Store, advisory_locks, catalog,
        ddl::{comments, keep_while, schemas},
        sql_file,
        store::{self, inboxes},
    },
    run::Context,
};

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
    /// Whether to adopt although statements are in use that will fail afterwards.
    pub(crate) ignores_statements: bool,
    /// How long to watch the consumers first. `None` for the default, and zero for not at all.
    pub(crate) watch: Option<Duration>,
}

#[derive(Default, Serialize)]
pub(crate) struct AdoptionPlan {
    #[serde(flatten)]
    pub(crate) report: Report,
    pub(crate) key: Vec<Identifier>,
    pub(crate) bytes: i64,
    /// `None` if the table is refused, or has partitions already.
    pub(crate) worth: Option<Worth>,
    /// Empty if the table is refused, or is an inbox already.
    pub(crate) steps: Vec<AdoptionStep>,
    /// The facts about a table that the adoption replaces. `None` if it has an inbox's shape.
    #[serde(skip)]
    source: Option<Source>,
}

impl Adoption {
    /// Decides, and looks for statements that would break. It changes nothing.
    ///
    /// With `will_watch`, the finding that it is blind is left out, because the watch is not.
    pub(crate) async fn look(
        &self,
        session: &mut Session,
        will_watch: bool,
    ) -> Result<AdoptionPlan> {
        let mut plan = self.plan(session).await?;
        if let Some(source) = &plan.source {
            let (schema, blind) = breaking_statements::visibility(session, source).await?;
            plan.report.add(blind.filter(|_| !will_watch));
            if let Some(schema) = schema {
                plan.report
                    .add(self.search().in_statistics(session, schema).await?);
            }
            plan.report.add(self.search().in_functions(session).await?);
        }
        Ok(plan)
    }

    /// Watches the consumers, applies the steps that are left, and confirms that inserts go on.
    /// `progress` gets a line when each of these begins.
    pub(crate) async fn apply(&self, session: &mut Session, progress: impl Fn(&str)) -> Result<()> {
        lock_adoptions(session).await?;
        watch::remove_all(session, self.lock_timeout).await?;
        let table = catalog::table(session, &self.name).await?;
        let will_replace_table =
            self.next_step(session).await?.is_some() && fit(&table, None).is_err();
        let mut max_silence = None;
        if will_replace_table && self.watch != Some(Duration::ZERO) {
            let watch = self.watch(&table);
            max_silence = watch
                .look(session, &self.search(), self.watch, &progress)
                .await?;
        }

        advisory_locks::acquire_run_lock(session).await?;
        Store::install(session, &[&table]).await?;
        // The steps can take hours, and the other inboxes need their runs meanwhile.
        advisory_locks::release_run_lock(session).await?;
        // Each step is planned again, because the table may have changed during the last one.
        while let Some(step) = self.next_step(session).await? {
            progress(&step.title);
            step.apply(session, &table).await?;
        }
        let event = self
            .context
            .event(Some(&self.name), format!("adopt {}", self.name));
        store::write(session, vec![event]).await?;

        let Some(max_silence) = max_silence else {
            return Ok(());
        };
        progress("confirm that inserts go on");
        let inbox = catalog::table(session, &self.name).await?;
        match self.watch(&inbox).sees_insert(session, max_silence).await {
            Ok(true) => {}
            Ok(false) => return Err(self.inserts_have_stopped(&inbox, max_silence)),
            Err(error) => tracing::warn!(
                "{} is adopted, but check yourself that its inserts go on: {error}",
                self.name
            ),
        }
        Ok(())
    }

    fn inserts_have_stopped(&self, inbox: &Parent, silence: Duration) -> Error {
        let (name, flag) = (&self.name, format::inbox_flag(&self.name));
        let way_back = format!("go back at once with `inboxd adopt --undo {flag}`, or ");
        Error::refused(
            format!(
                "{name} is an inbox now, but its inserts have stopped: they were flowing before, \
                 and none has succeeded for {} s",
                silence.as_secs()
            ),
            format!(
                "Look for errors in the consumers' logs. Then {}correct the consumers and run \
                 `inboxd run`",
                if inbox.is_guarded() { &way_back } else { "" }
            ),
        )
    }

    fn search(&self) -> Search<'_> {
        Search {
            table: &self.name,
            partition_by: self.settings.partition_by.unwrap_or_default(),
            is_overridden: self.ignores_statements,
        }
    }

    fn watch<'a>(&self, table: &'a Parent) -> Watch<'a> {
        Watch {
            table,
            lock_timeout: self.lock_timeout,
        }
    }

    async fn next_step(&self, session: &mut Session) -> Result<Option<AdoptionStep>> {
        let AdoptionPlan { report, steps, .. } = self.plan(session).await?;
        report.require_ready(format!("{} cannot be adopted as it is now.", self.name))?;
        Ok(steps.into_iter().next())
    }

    /// Decides from the catalog alone, and changes nothing.
    async fn plan(&self, session: &mut Session) -> Result<AdoptionPlan> {
        let table = catalog::table(session, &self.name).await?;
        if let Ok(key) = fit(&table, self.settings.partition_by) {
            let key = self.key_of_partitioned(&table, key)?;
            return self.plan_to_manage(session, table, key).await;
        }
        let source = Source::read(session, &table).await?;
        let mut plan = AdoptionPlan {
            bytes: source.bytes,
            ..AdoptionPlan::default()
        };
        let Some(key) = self.decide(&table, &source, &mut plan.report) else {
            return Ok(plan);
        };
        let mut inbox = self.describe(&table, &source, key);
        schemas::choose(session, &mut inbox, &[]).await?;
        let server = catalog::server_state(session).await?;
        plan.steps = prepare(session, &inbox).await?;
        let switch = Switch {
            table: &table,
            inbox: &inbox,
            source: &source,
            definitions: Definitions::read(session, &table).await?,
            original: session
                .describe(sql_file!("catalog/original"), &table)
                .await?,
            today: Day::containing(server.now),
            lock_timeout: self.lock_timeout,
        };
        plan.steps.extend(switch.steps());
        plan.report.add(warnings::of_usage(&inbox, &source));
        plan.report.add(warnings::of_structure(&inbox, &source));
        plan.report.notes = warnings::notes(&inbox, &source, &server);
        if let Some(server) = catalog::recent_wraparound(session).await {
            let advice = server.advise([(inbox.name(), inbox.policy())].into_iter());
            plan.report
                .notes
                .extend(advice.into_iter().map(|one| one.text));
        }
        plan.worth = worth::assess(session, &table, &source, &self.settings).await?;
        (plan.key, plan.source) = (inbox.key.names(), Some(source));
        Ok(plan)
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

    /// Adds all refusals to the report. Returns the key, unless the table is refused.
    fn decide(&self, table: &Parent, source: &Source, report: &mut Report) -> Option<Key> {
        report.add(refusals::of_table(table, source));
        report.add(refusals::of_schema(table, source, &self.settings));
        report.add(refusals::of_subscribers(source).filter(|_| !self.are_subscribers_ready));
        let key = choose_key(table, source, &self.key);
        let key = key.map_err(|refusal| report.add([refusal])).ok()?;
        report.add(match self.settings.partition_by {
            Some(PartitionBy::MessageId) => refusals::of_uuid_key(&key, source),
            _ => refusals::of_publication(table, &key, source),
        });
        (report.answer != Answer::Refused).then_some(key)
    }

    /// The inbox as it will be, with the old table as its only partition.
    fn describe(&self, table: &Parent, source: &Source, key: Key) -> Inbox {
        let mut settings = self.settings.clone();
        if let Some(function) = source.day_function(table) {
            settings.partition_schema = Some(function.schema);
        }
        let stored = StoredPolicy::new(Uuid::new_v4(), self.name.clone(), Policy::default());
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
            // Treat past days without a partition as removed, so that no run creates them again.
            // An empty day would accept the duplicates of its old messages.
            let today = catalog::today(session).await?;
            stored.removed_until = end_of_last_gap(&table).min(Bound::At(today.start()));
        }
        let settings = Settings {
            partition_by: table.partition_by(),
            ..self.settings.clone()
        };
        let mut inbox = Inbox::planned(table, key, stored, settings);
        if inbox.parent.objects.is_none() {
            schemas::choose(session, &mut inbox, &[]).await?;
        }
        let mut statements = comments::store_policy(&inbox);
        let days = inbox.parent.partitions.iter();
        let days = days.filter(|day| day.range().is_some());
        statements.extend(days.map(|day| comments::mark(&day.name)));
        statements.extend([inboxes::delete(&self.name), inboxes::save(&inbox.stored)]);
        plan.report.notes = vec![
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
