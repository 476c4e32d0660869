//! Decides whether a table can be adopted, plans the steps, and applies them.

use std::time::Duration;

use serde::Serialize;
use uuid::Uuid;

use super::{
    breaking_statements::{Search, Visibility},
    choose_key::{check_other_keys, choose_key},
    facts::{Definitions, Source},
    refusals,
    report::{Finding, Readiness, Report},
    standby,
    step::{AdoptionStep, lock_adoptions},
    stored_rows,
    switch::Switch,
    traffic::Traffic,
    undo::Original,
    warnings,
    watch::{self, Watch},
    worth::{self, Worth},
};
use crate::service::{
    error::{Error, Result},
    inbox::{
        Bound, Day, Identifier, Inbox, Key, Parent, PartitionBy, Policy, QualifiedName, Range,
        Relation, ReplicaIdentity, Settings, StoredPolicy,
    },
    inspect::check_layout,
    postgres::{
        Part, Session, Store, advisory_locks,
        catalog::{self, ServerState},
        ddl::{comments, keep_while, lock_limits::SHORT_LOCK_TIMEOUT, schemas},
        store::{self, inboxes},
    },
    run::{Context, command::Command},
};

pub(crate) struct Adoption {
    pub(crate) context: Context,
    /// The command as the operator has typed it, from which a finding builds the next one.
    pub(crate) invocation: Command,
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
    /// Whether to keep further unique keys, although only the partitions can enforce them.
    pub(crate) accepts_differences: bool,
    /// How long to watch the consumers first. `None` for the default, and zero for not at all.
    pub(crate) watch: Option<Duration>,
}

#[derive(Default, Serialize)]
pub(crate) struct AdoptionPlan {
    #[serde(flatten)]
    pub(crate) report: Report,
    pub(crate) key: Vec<Identifier>,
    pub(crate) bytes: i64,
    /// What consumers must change in their insert. `None` if the table keeps its unique key.
    pub(crate) consumer_change: Option<String>,
    /// The effects that every adoption prints first. Only the dry run prints the report's notes.
    pub(crate) consequences: Vec<String>,
    /// The explanation of the watch. `None` if the table is not replaced, and so needs no watch.
    pub(crate) watch: Option<String>,
    /// `None` if the table is refused, or has partitions already.
    pub(crate) worth: Option<Worth>,
    /// Empty if the table is refused, has no key yet, or is an inbox already.
    pub(crate) steps: Vec<AdoptionStep>,
}

impl AdoptionPlan {
    /// Whether the table is an inbox already.
    pub(crate) fn is_done(&self) -> bool {
        self.report.is_ready() && self.steps.is_empty()
    }

    /// The plan for a table whose findings leave no steps to plan.
    fn without_steps(report: Report, source: &Source) -> Self {
        Self {
            report,
            bytes: source.bytes,
            ..Self::default()
        }
    }
}

impl Adoption {
    /// Plans the adoption, and collects all the evidence that needs no watch. It changes nothing,
    /// and the dry run and the adoption both begin with it.
    ///
    /// An adoption goes on only with evidence that it does no harm:
    ///
    /// 1. A table with rows needs a retention, so that no default deletes them.
    /// 2. No function, and no statement that is in use, may break.
    /// 3. The watch must see an insert, unless the table has never had a row or the operator has
    ///    switched the watch off. [`Self::apply`] checks that.
    pub(crate) async fn assess(&self, session: &mut Session) -> Result<AdoptionPlan> {
        let table = catalog::table(session, &self.name).await?;
        let mut plan = self.plan(session, &table).await?;
        if plan.is_done() || plan.report.readiness == Readiness::Refused {
            return Ok(plan);
        }

        if self.settings.retention.is_none()
            && let Some(finding) = stored_rows::check_retention(session, &table).await?
        {
            plan.report.add([finding]);
            // The consequences describe the default retention, which will not apply.
            plan.consequences.clear();
        }

        if self.must_replace(&table) {
            self.assess_statements(session, &table, &mut plan).await?;
        }
        Ok(plan)
    }

    /// Adds the functions and the statements that would break to the plan, and explains what only
    /// the watch can find.
    async fn assess_statements(
        &self,
        session: &mut Session,
        table: &Parent,
        plan: &mut AdoptionPlan,
    ) -> Result<()> {
        let source = Source::read(session, table).await?;
        let visibility = Visibility::read(session, &source).await?;
        let search = self.statement_search(table);
        if let Some(schema) = visibility.schema() {
            plan.report
                .add(search.find_in_statistics(session, schema).await?);
        }
        plan.report.add(search.find_in_functions(session).await?);
        plan.watch = Some(self.explain_watch(&source, &visibility));
        Ok(())
    }

    /// Watches the consumers, applies the steps that are left, and confirms that inserts go on.
    /// `progress` gets a line when each of these begins.
    pub(crate) async fn apply(&self, session: &mut Session, progress: impl Fn(&str)) -> Result<()> {
        lock_adoptions(session).await?;
        watch::remove_all(session, self.lock_timeout).await?;

        let table = catalog::table(session, &self.name).await?;
        let traffic = self.watch_consumers(session, &table, &progress).await?;
        self.apply_steps(session, &table, &progress).await?;
        // Without an insert before the adoption, there is no reason to expect one after it.
        if let Some(traffic) = traffic
            && traffic.inserts > 0
        {
            self.confirm_inserts(session, &traffic, &progress).await?;
        }
        Ok(())
    }

    /// The command that makes the inbox an ordinary table again.
    pub(crate) fn undo_command(&self) -> Command {
        self.base_command()
            .with("adopt --undo")
            .with_inbox(&self.name)
    }

    /// Returns what the watch has seen, or `None` if the table needs no watch.
    async fn watch_consumers(
        &self,
        session: &mut Session,
        table: &Parent,
        progress: &impl Fn(&str),
    ) -> Result<Option<Traffic>> {
        if !self.must_replace(table) {
            return Ok(None);
        }
        let source = Source::read(session, table).await?;
        let Some(length) = self.watch_length(&source) else {
            return Ok(None);
        };

        let key = choose_key(table, &source, &self.key, &self.invocation).ok();
        let search = self.statement_search(table);
        let watch = self.watch_on(table);
        let traffic = watch
            .observe(session, &source, key.as_ref(), &search, length, progress)
            .await?;
        Ok(Some(traffic))
    }

    /// Installs the control tables, applies the steps until none is left, and adds the adoption to
    /// the history.
    async fn apply_steps(
        &self,
        session: &mut Session,
        table: &Parent,
        progress: &impl Fn(&str),
    ) -> Result<()> {
        advisory_locks::acquire_run_lock(session).await?;
        Store::install(session, &[table]).await?;
        // The steps can take hours, and the other inboxes need their runs meanwhile.
        advisory_locks::release_run_lock(session).await?;

        // Each step is planned again, because the table may have changed during the last one.
        while let Some(step) = self.next_step(session).await? {
            progress(&step.title);
            step.apply(session, table).await?;
        }

        let description = format!("adopt {}", self.name);
        let event = self.context.event_sql(Some(&self.name), description);
        store::write(session, vec![event]).await
    }

    /// Waits for an insert into the new inbox. Fails if the watch gave reason to expect one, and
    /// none succeeds. Any other silence, and an error of the watch itself, is only reported to
    /// `progress`, because the adoption is complete by then.
    async fn confirm_inserts(
        &self,
        session: &mut Session,
        traffic: &Traffic,
        progress: &impl Fn(&str),
    ) -> Result<()> {
        let max_silence = traffic.max_silence();
        let seconds = max_silence.as_secs();
        progress(&format!(
            "confirm that inserts continue (waiting for up to {seconds} s)"
        ));

        let inbox = catalog::table(session, &self.name).await?;
        let reason = match self
            .watch_on(&inbox)
            .wait_for_insert(session, max_silence)
            .await
        {
            Ok(true) => return Ok(()),
            Ok(false) if traffic.is_silence_a_failure() => {
                return Err(self.stopped_inserts_error(&inbox, max_silence));
            }
            Ok(false) => {
                "no insert has succeeded since the conversion, but this may be normal, because \
                 inserts were already infrequent before the conversion"
                    .into()
            }
            Err(error) => error.to_string(),
        };
        progress(&format!(
            "  NOT CONFIRMED: {reason}. Check your consumers' logs for errors."
        ));
        Ok(())
    }

    fn stopped_inserts_error(&self, inbox: &Parent, silence: Duration) -> Error {
        let message = format!(
            "{} is now an inbox, but its inserts have stopped: consumers were inserting before \
             the conversion, and no insert has succeeded in the {} s since then",
            self.name,
            silence.as_secs()
        );

        let mut hint = String::from("Check your consumers' logs for errors. Then ");
        // A UUIDv7 inbox has no undo.
        if inbox.is_guarded() {
            hint += &format!(
                "either convert the inbox back immediately with {}, or ",
                self.undo_command()
            );
        }
        hint += &format!(
            "correct the consumers and run {}",
            self.base_command().with("run")
        );
        Error::refused(message, hint)
    }

    /// Whether a new table must take the name of this one, which can break the consumers.
    fn must_replace(&self, table: &Parent) -> bool {
        check_layout(table, self.settings.partition_by).is_err()
    }

    /// How long to watch the consumers. `None` for not at all.
    fn watch_length(&self, source: &Source) -> Option<Duration> {
        match self.watch {
            Some(Duration::ZERO) => None,
            Some(length) => Some(length),
            // A table that has never had a row has no consumers to watch.
            None if source.is_unused => None,
            None => Some(watch::DEFAULT_LENGTH),
        }
    }

    /// Explains what is still unchecked about the consumers, and what the watch will check.
    fn explain_watch(&self, source: &Source, visibility: &Visibility<'_>) -> String {
        let length = self.watch_length(source);
        if source.is_unused && length.is_none() {
            return "Your consumers' statements have not been observed. The table has never had a \
                    row, so inboxd assumes that it has no consumers yet, and skips that check."
                .into();
        }

        let checked = match visibility.schema() {
            Some(_) => "have so far been checked only in pg_stat_statements",
            None => "have not been checked yet",
        };
        let or_if_idle = if source.is_unused {
            ""
        } else {
            ", or if no insert arrives"
        };
        let mut text = match length {
            Some(length) => format!(
                "Your consumers' statements {checked}. When you adopt the table, inboxd first \
                 observes the statements that the table receives for {} s (--watch). By default, \
                 the adoption stops if a statement would fail on an inbox{or_if_idle}.",
                length.as_secs()
            ),
            None => format!(
                "Your consumers' statements {checked}. With --watch 0s, the adoption will not \
                 observe them, so check them yourself as described in docs/adopting.md."
            ),
        };
        if let Some(explanation) = visibility.explain_hidden_statements() {
            text += &format!(" {explanation}");
        }
        text
    }

    fn base_command(&self) -> Command {
        Command::for_database(&self.context.database)
    }

    fn statement_search<'a>(&self, table: &'a Parent) -> Search<'a> {
        Search {
            table,
            partition_by: self.settings.partition_by.unwrap_or_default(),
            is_overridden: self.ignores_statements,
        }
    }

    fn watch_on<'a>(&self, table: &'a Parent) -> Watch<'a> {
        Watch {
            table,
            lock_timeout: self.lock_timeout,
        }
    }

    /// Plans again, and returns the first step that is left. Fails if the table no longer fits.
    async fn next_step(&self, session: &mut Session) -> Result<Option<AdoptionStep>> {
        let table = catalog::table(session, &self.name).await?;
        let AdoptionPlan { report, steps, .. } = self.plan(session, &table).await?;
        report.require_ready(format!(
            "{} cannot be adopted in its current state.",
            self.name
        ))?;
        Ok(steps.into_iter().next())
    }

    /// Decides whether the table fits, and plans the steps that are left. It changes nothing.
    async fn plan(&self, session: &mut Session, table: &Parent) -> Result<AdoptionPlan> {
        match check_layout(table, self.settings.partition_by) {
            Ok(key) => {
                let key = self.key_of_partitioned(table, key)?;
                self.plan_to_manage(session, table, key).await
            }
            Err(defect) if defect.is_other_version() => Err(Error::refused(
                format!("{}: {defect}", self.name),
                "Run `inboxd status` to see the remedy",
            )),
            Err(_) => self.plan_to_replace(session, table).await,
        }
    }

    /// Plans the adoption of a table that does not have the shape of an inbox. A new partitioned
    /// table takes its name.
    async fn plan_to_replace(&self, session: &mut Session, table: &Parent) -> Result<AdoptionPlan> {
        let source = Source::read(session, table).await?;
        let mut report = Report::default();
        report.add(self.check_table(table, &source));
        let Some(key) = self.choose_key_unless_refused(table, &source, &mut report) else {
            return Ok(AdoptionPlan::without_steps(report, &source));
        };

        let settings = self.new_inbox_settings(table, &source);
        let mut inbox = self.describe_new_inbox(table, &source, key, &settings);
        if let Some(refusal) = check_ids(session, &inbox).await? {
            report.add([refusal]);
            return Ok(AdoptionPlan::without_steps(report, &source));
        }
        let other_planned_inboxes = &[];
        schemas::choose(session, &mut inbox, &settings, other_planned_inboxes).await?;

        let server = catalog::server_state(session).await?;
        require_usable_policy(session, &inbox).await?;
        let mut steps = plan_schema(session, &inbox).await?;
        let today = Day::containing(server.now);
        let switch = self
            .plan_switch(session, table, &source, &inbox, today)
            .await?;
        steps.extend(switch);

        self.add_warnings_and_notes(&mut report, &inbox, &source, &server);
        report.notes.extend(wraparound_notes(session, &inbox).await);
        let worth = worth::assess(session, table, &source, &inbox, &self.settings).await?;

        Ok(AdoptionPlan {
            report,
            key: inbox.key.names(),
            bytes: source.bytes,
            consumer_change: warnings::consumer_change(&inbox),
            consequences: warnings::consequences(&inbox),
            watch: None,
            worth,
            steps,
        })
    }

    /// Plans the steps that put `inbox` in the place of `table`.
    async fn plan_switch(
        &self,
        session: &mut Session,
        table: &Parent,
        source: &Source,
        inbox: &Inbox,
        today: Day,
    ) -> Result<Vec<AdoptionStep>> {
        let definitions = Definitions::read(session, table).await?;
        let original = Original::of_table(session, table, source, &inbox.key).await?;
        let switch = Switch {
            table,
            inbox,
            source,
            definitions,
            record_original_sql: original.record_sql(&table.name),
            today,
            lock_timeout: self.lock_timeout,
        };
        Ok(switch.steps())
    }

    fn add_warnings_and_notes(
        &self,
        report: &mut Report,
        inbox: &Inbox,
        source: &Source,
        server: &ServerState,
    ) {
        report.add(warnings::check_usage(inbox, source));
        report.add(warnings::check_structure(inbox, source));
        report.add(warnings::check_lock_table(inbox, source, server));

        let undo = self.undo_command();
        let lock_timeout = self.context.lock_timeout.unwrap_or(SHORT_LOCK_TIMEOUT);
        report
            .notes
            .extend(warnings::notes(inbox, source, server, &undo, lock_timeout));
        report.notes.extend(standby::note(server));
    }

    /// Returns the key of a table that already has the shape of an inbox. Fails if `--key` differs
    /// from `found`, unless it names another unique key of a UUIDv7 table that is not managed yet.
    fn key_of_partitioned(&self, table: &Parent, found: Key) -> Result<Key> {
        if self.key.is_empty() {
            return Ok(found);
        }

        if let Some(wanted) = Key::new(table, &self.key) {
            if wanted.is_same(&found) {
                return Ok(found);
            }
            let can_choose = !table.is_guarded() && !table.is_managed();
            let existing = Key::unique_keys_with_id(table)
                .into_iter()
                .find(|key| key.is_same(&wanted));
            if can_choose && let Some(key) = existing {
                return Ok(key);
            }
        }
        Err(Error::refused(
            format!(
                "the message key of {} is {found}, and cannot be changed",
                self.name
            ),
            refusals::key_change_hint(table, &self.undo_command()),
        ))
    }

    /// The findings that stand in the way of replacing the table, whatever its key is.
    fn check_table(&self, table: &Parent, source: &Source) -> Vec<Finding> {
        // The other findings would be about Citus's own triggers, or about those of a former inbox.
        if let Some(refusal) = refusals::check_citus(table) {
            return vec![refusal];
        }
        let partition_by = self.settings.partition_by.unwrap_or_default();
        let mut found = refusals::check_table(table, source);
        found.extend(refusals::check_future_defects(table, partition_by));
        found.extend(refusals::check_partition_schema(
            table,
            source,
            &self.settings,
        ));
        if !self.are_subscribers_ready {
            found.extend(refusals::check_subscribers(source));
        }
        found
    }

    /// Chooses the key, and adds any finding about it to the report. Returns `None` if there is no
    /// key, or if the report has a refusal for any reason.
    fn choose_key_unless_refused(
        &self,
        table: &Parent,
        source: &Source,
        report: &mut Report,
    ) -> Option<Key> {
        let key = match choose_key(table, source, &self.key, &self.invocation) {
            Ok(key) => key,
            Err(finding) => {
                report.add([finding]);
                return None;
            }
        };
        match self.settings.partition_by.unwrap_or_default() {
            PartitionBy::MessageId => report.add(refusals::check_uuid_key(&key, source)),
            PartitionBy::InboxDay => {
                report.add(refusals::check_published_identity(table, &key, source));
                report.add(check_other_keys(
                    table,
                    source,
                    &key,
                    self.accepts_differences,
                ));
            }
        }

        if report.readiness == Readiness::Refused {
            return None;
        }
        Some(key)
    }

    /// Returns the settings of the new inbox. An interrupted adoption keeps the partition schema
    /// with which it has begun.
    fn new_inbox_settings(&self, table: &Parent, source: &Source) -> Settings {
        let mut settings = self.settings.clone();
        if let Some(function) = source.day_function(table) {
            settings.partition_schema = Some(function.schema);
        }
        settings
    }

    /// The inbox as it will be, with the old table as its only partition.
    fn describe_new_inbox(
        &self,
        table: &Parent,
        source: &Source,
        key: Key,
        settings: &Settings,
    ) -> Inbox {
        let stored = StoredPolicy::new(Uuid::new_v4(), self.name.clone(), Policy::default());
        let parent = Parent {
            // The new table starts without the old one's partitioning and unique keys.
            objects: None,
            range_column: None,
            unique_indexes: Vec::new(),
            partitions: Vec::new(),
            ..table.clone()
        };
        let mut inbox = Inbox::planned(parent, key, stored, settings);

        // A UUIDv7 inbox keeps its key, but not a replica identity that names the key's index.
        if inbox.partition_by == PartitionBy::MessageId {
            inbox.parent.unique_indexes = table.unique_indexes.clone();
            if table.replica_identity == ReplicaIdentity::Index {
                inbox.parent.replica_identity = ReplicaIdentity::Default;
            }
        }

        // The policy is added to the comment that the column has already.
        if let Some(name) = &inbox.parent.range_column
            && let Some(column) = table.column(name)
        {
            inbox.parent.policy_comment = column.comment.clone();
        }

        let old = source.as_partition();
        inbox.stored.other_keys = inbox.key.other_indexes(&old).count();
        inbox.parent.partitions.push(old);
        inbox
    }

    /// Plans the adoption of a table that already has the shape of an inbox, and stays in place. It
    /// is either a former inbox, or a table that the user has partitioned by UUIDv7 ids.
    async fn plan_to_manage(
        &self,
        session: &mut Session,
        table: &Parent,
        key: Key,
    ) -> Result<AdoptionPlan> {
        // A plan that is ready and has no steps means that the table is an inbox already.
        if table.is_managed() {
            return Ok(AdoptionPlan {
                key: key.names(),
                ..AdoptionPlan::default()
            });
        }

        let source = Source::read(session, table).await?;
        let server = catalog::server_state(session).await?;
        let mut inbox = self.describe_partitioned(table.clone(), key, Day::containing(server.now));

        let mut report = Report::default();
        report.add(refusals::check_owner(table));
        // Only the owner is sure to be allowed to read the ids.
        if report.is_ready() {
            report.add(check_ids(session, &inbox).await?);
        }
        if !report.is_ready() {
            return Ok(AdoptionPlan::without_steps(report, &source));
        }
        report.add(warnings::check_unlogged(&source));
        report.add(warnings::check_lock_table(&inbox, &source, &server));

        // A former inbox keeps the schema that its objects are in.
        if inbox.parent.objects.is_none() {
            let other_planned_inboxes = &[];
            schemas::choose(session, &mut inbox, &self.settings, other_planned_inboxes).await?;
        }
        require_usable_policy(session, &inbox).await?;
        let mut steps = plan_schema(session, &inbox).await?;
        steps.push(management_step(&inbox));

        Ok(AdoptionPlan {
            report,
            key: inbox.key.names(),
            bytes: source.bytes,
            consequences: vec![
                warnings::expiry_note(&inbox, "Each partition"),
                "inboxd replaces any existing comments on the table's partitions.".into(),
            ],
            steps,
            ..AdoptionPlan::default()
        })
    }

    /// Describes the inbox that an already partitioned table becomes. It keeps its partitions.
    fn describe_partitioned(&self, table: Parent, key: Key, today: Day) -> Inbox {
        // The default retention could drop existing days that were meant to be kept for longer.
        let policy = if table.partitions.is_empty() {
            Policy::default()
        } else {
            Policy::unknown()
        };
        let mut stored = StoredPolicy::new(Uuid::new_v4(), self.name.clone(), policy);
        stored.other_keys = key.count_other_keys(&table);
        let is_partitioned_by_id = !table.is_guarded();
        if is_partitioned_by_id {
            // Treat past days without a partition as removed, so that no run creates them again.
            // An empty day would accept the duplicates of its old messages.
            stored.removed_until = end_of_last_gap(&table).min(Bound::At(today.start()));
        }

        let settings = Settings {
            partition_by: table.partition_by(),
            ..self.settings.clone()
        };
        Inbox::planned(table, key, stored, &settings)
    }
}

/// Returns a refusal if the table will be partitioned by its ids, and has ids that do not fit.
async fn check_ids(session: &mut Session, inbox: &Inbox) -> Result<Option<Finding>> {
    match (inbox.partition_by, &inbox.parent.range_column) {
        (PartitionBy::MessageId, Some(id)) => {
            stored_rows::check_uuidv7_ids(session, &inbox.parent, id).await
        }
        (PartitionBy::MessageId, None) | (PartitionBy::InboxDay, _) => Ok(None),
    }
}

/// The step that stores the policy of an inbox, and marks its partitions as ours.
fn management_step(inbox: &Inbox) -> AdoptionStep {
    let mut statements = comments::store_policy_sql(inbox);
    statements.extend(keep_while::compile_sql(
        inbox,
        inbox.policy().keep_while.as_deref(),
    ));
    for partition in &inbox.parent.partitions {
        // A default partition has no range. It is no day, so it stays the user's.
        if partition.range().is_some() {
            statements.push(comments::mark_sql(&partition.name));
        }
    }
    // The policy has a new id, so `save` would not replace an earlier inbox of this name.
    statements.push(inboxes::delete_sql(inbox.name()));
    statements.push(inboxes::save_sql(&inbox.stored));

    AdoptionStep::online(
        "start managing the table and its partitions",
        &inbox.parent,
        Part::Transaction(statements),
    )
}

/// Returns the start of the newest unbroken series of partitions, which is where the last gap ends.
/// The time before the oldest partition counts as a gap. `Bound::Min` if there is no partition.
fn end_of_last_gap(table: &Parent) -> Bound {
    let ranges: Vec<Range> = table.attached().filter_map(Relation::range).collect();
    ranges
        .iter()
        .map(|range| range.from)
        // A gap ends where a partition starts and no other partition ends.
        .filter(|start| ranges.iter().all(|other| other.to != *start))
        .max()
        .unwrap_or(Bound::Min)
}

/// Fails if the server rejects the condition `keep_while`, or if a consumer role does not exist.
async fn require_usable_policy(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let policy = inbox.policy();
    if let Some(condition) = &policy.keep_while {
        let validate = keep_while::validate_sql(inbox.name(), condition);
        session
            .execute_as(&inbox.parent.owner, vec![validate])
            .await
            .map_err(|error| error.context("keep_while"))?;
    }
    catalog::require_roles(session, &policy.consumer_roles).await
}

/// Plans the step that creates the partitions' schema. Empty if no step is needed.
async fn plan_schema(session: &mut Session, inbox: &Inbox) -> Result<Vec<AdoptionStep>> {
    let Some(script) = schemas::create_for_inbox_sql(session, inbox).await? else {
        return Ok(Vec::new());
    };
    Ok(vec![AdoptionStep {
        title: format!("create the schema {}", inbox.policy().partition_schema),
        is_exclusive: false,
        script,
    }])
}

/// Returns advice if the server is so busy that it would vacuum the days against wraparound.
async fn wraparound_notes(session: &mut Session, inbox: &Inbox) -> Vec<String> {
    let Some(wraparound) = catalog::recent_wraparound(session).await else {
        return Vec::new();
    };
    wraparound
        .advise([(inbox.name(), inbox.policy())].into_iter())
        .into_iter()
        .map(|advice| advice.text)
        .collect()
}
