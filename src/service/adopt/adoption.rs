//! The course of an adoption: assess the table, watch its consumers, apply the steps, and confirm
//! that inserts continue. `replace.rs` and `manage.rs` plan the steps.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{
    AdoptionRequest,
    baseline::Baseline,
    breaking_statements::{Search, Visibility},
    choose_key::choose_key,
    facts::Source,
    former_holds::describe_former_saved_rows,
    manage,
    plan::AdoptionPlan,
    replace,
    report::{Finding, Readiness},
    step::{apply_last_step, check_maintenance, lock_adoptions},
    stored_rows,
    traffic::{Confirmation, Traffic},
    watch::{self, Watch},
};
use crate::{
    clock,
    service::{
        error::{Error, Result},
        format,
        inbox::{Defect, Key, Parent},
        inspect::check_layout,
        postgres::{Session, Store, catalog, retries, run_lock, store},
    },
};

pub(crate) struct Adoption {
    pub(crate) request: AdoptionRequest,
    /// When [`Self::apply`] began to change the table. Even its first step can make consumers fail.
    pub(crate) began_at: Option<DateTime<Utc>>,
}

impl Adoption {
    /// Plans the adoption, and collects all the evidence that needs no watch. It changes nothing,
    /// and the dry run and the adoption both begin with it.
    ///
    /// An adoption continues only with evidence that it does no harm:
    ///
    /// 1. A table with rows needs a retention, given or inherited, so that no default deletes them.
    /// 2. No sequence may be behind its ids. That can take a scan, so the steps do not repeat it.
    /// 3. No function, and no statement that is in use, may break.
    /// 4. The watch must see an insert, unless the table has never had a row or the operator has
    ///    switched the watch off. [`Self::apply`] checks that.
    pub(crate) async fn assess(&self, session: &mut Session) -> Result<AdoptionPlan> {
        let table = catalog::table(session, &self.request.name).await?;
        let mut plan = self.plan(session, &table, &Baseline::default()).await?;
        if plan.is_done() || plan.report.readiness == Readiness::Refused {
            return Ok(plan);
        }

        if let Some(key) = Key::new(&table, &plan.key) {
            let findings = stored_rows::check_sequences(session, &table, &key).await?;
            plan.report.add(findings);
            if plan.report.readiness == Readiness::Refused {
                return Ok(plan.refused());
            }
        }
        if self.request.settings.retention.is_none()
            && !plan.inherits_retention
            && let Some(finding) = stored_rows::check_retention(session, &table).await?
        {
            plan.report.add([finding]);
            // These describe the default retention, which will not apply.
            plan.consequences.clear();
            plan.forecast = None;
        }

        for cause in describe_former_saved_rows(session, &table).await? {
            let remedy = "Drop that table once you no longer need its rows";
            plan.report.add([Finding::warning(cause, remedy)]);
        }
        plan.report.add(check_maintenance(session, &table).await?);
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
        plan.is_watched = self.watch_length(&source).is_some();
        plan.watch = Some(self.explain_watch(&source, &visibility));
        Ok(())
    }

    /// Watches the consumers, applies the steps that are left, and confirms that inserts continue.
    /// `progress` gets a line when each of these begins, and `on_converted` gets the plan of the
    /// last step as soon as the table is an inbox.
    pub(crate) async fn apply(
        &mut self,
        session: &mut Session,
        first_plan: &AdoptionPlan,
        progress: impl Fn(&str),
        on_converted: impl FnOnce(&AdoptionPlan),
    ) -> Result<()> {
        let traffic = self.observe(session, first_plan, &progress).await?;
        let table = catalog::table(session, &self.request.name).await?;
        self.began_at = self.must_replace(&table).then(clock::now);
        if let Some(plan) = self.apply_steps(session, &table, &progress).await? {
            on_converted(&plan);
        }

        // Without an insert before the adoption, there is no reason to expect one after it.
        if let Some(traffic) = traffic
            && traffic.inserts > 0
        {
            self.confirm_inserts(session, &traffic, &progress).await?;
        }
        Ok(())
    }

    /// What to do if the consumers fail with the new inbox.
    pub(crate) fn recovery_advice(&self, has_undo: bool) -> String {
        let mut text = String::from(
            "If inserts fail, stop the consumers first, because on Kafka their next commit can \
             skip the failed messages. Then correct them",
        );
        if has_undo {
            text += &format!(
                ", or convert the inbox back with {}",
                self.request.undo_command()
            );
        }
        if let Some(began_at) = self.began_at {
            text += &format!(". The conversion began at {}", format::timestamp(began_at));
        }
        text + ". To replay skipped messages, see \"If inserts fail\" in docs/adopting.md."
    }

    /// Takes the adoption lock, and watches the consumers. Returns what the watch has seen, or
    /// `None` if the table needs no watch. Fails if a statement would break.
    pub(crate) async fn observe(
        &self,
        session: &mut Session,
        plan: &AdoptionPlan,
        progress: &impl Fn(&str),
    ) -> Result<Option<Traffic>> {
        lock_adoptions(session).await?;
        watch::remove_all(session, self.request.lock_timeout).await?;

        let table = &catalog::table(session, &self.request.name).await?;
        if !self.must_replace(table) {
            return Ok(None);
        }
        let source = Source::read(session, table).await?;
        let Some(length) = self.watch_length(&source) else {
            return Ok(None);
        };

        let key = choose_key(table, &source, &self.request.key, &self.request.invocation).ok();
        let search = self.statement_search(table);
        let watch = Watch {
            cost_of_updates: plan.cost_of_updates.as_deref(),
            ..self.watch_on(table)
        };
        let traffic = watch
            .observe(session, &source, key.as_ref(), &search, length, progress)
            .await?;
        Ok(Some(traffic))
    }

    /// Installs the control tables, applies the steps until none is left, and adds the adoption to
    /// the history. Returns the plan of the last step, or `None` if none was left.
    async fn apply_steps(
        &self,
        session: &mut Session,
        table: &Parent,
        progress: &impl Fn(&str),
    ) -> Result<Option<AdoptionPlan>> {
        run_lock::acquire(session).await?;
        Store::install(session, &[table]).await?;
        // The steps can take hours, and the other inboxes need their runs meanwhile.
        run_lock::release(session).await?;

        // Each step is planned again, because the table may have changed during the last one.
        let mut last_plan = None;
        loop {
            let plan = self.plan_again(session, &Baseline::default()).await?;
            let Some(step) = plan.steps.first() else {
                break;
            };
            progress(&step.title);
            last_plan = if plan.pending_switch().is_some() {
                let adoption = self;
                Some(apply_last_step(session, &SwitchAttempt { adoption, table }, table).await?)
            } else {
                step.apply(session, table).await?;
                Some(plan)
            };
        }

        let description = format!("adopt {}", self.request.name);
        let event = self
            .request
            .context
            .event_sql(Some(&self.request.name), description);
        store::write(session, vec![event]).await?;
        Ok(last_plan)
    }

    /// Waits until an insert into the new inbox commits, and fails if the inserts have stopped. A
    /// doubt, or an error of the watch itself, is only reported to `progress`, because the adoption
    /// is complete by then.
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

        let inbox = catalog::table(session, &self.request.name).await?;
        let watch = self.watch_on(&inbox);
        let outcome = watch.wait_for_commit(session, max_silence).await;
        let confirmation = match outcome.as_ref().map(|outcome| traffic.judge(*outcome)) {
            Ok(confirmation) => confirmation,
            Err(error) => Confirmation::Unconfirmed(error.to_string()),
        };
        if let Confirmation::Unconfirmed(reason) = &confirmation {
            progress(&format!(
                "  NOT CONFIRMED: {reason}. Check your consumers' logs for errors."
            ));
        }

        // Triggers that stay do nothing, and a later command removes them.
        if outcome.is_ok()
            && let Err(error) = watch.uninstall(session).await
        {
            tracing::warn!("{error}");
        }
        match confirmation {
            Confirmation::Stopped(evidence) => {
                Err(self.stopped_inserts_error(&inbox, evidence, max_silence))
            }
            Confirmation::Confirmed | Confirmation::Unconfirmed(_) => Ok(()),
        }
    }

    fn stopped_inserts_error(&self, inbox: &Parent, evidence: &str, wait: Duration) -> Error {
        let message = format!(
            "{} is now an inbox, but its inserts have stopped: consumers were inserting before \
             the conversion, and in the {} s since then, {evidence}",
            self.request.name,
            wait.as_secs()
        );

        // A UUIDv7 inbox has no undo.
        let hint = format!(
            "Check your consumers' logs for errors. {} If you keep the inbox, run {}",
            self.recovery_advice(inbox.is_guarded()),
            self.request.base_command().with("run")
        );
        Error::refused(message, hint)
    }

    /// Whether a new table must take the name of this one, which can break the consumers.
    fn must_replace(&self, table: &Parent) -> bool {
        let layout = check_layout(table, self.request.settings.partition_by);
        layout.is_err_and(|defect| defect != Defect::UnknownKey)
    }

    /// How long to watch the consumers. `None` for not at all.
    fn watch_length(&self, source: &Source) -> Option<Duration> {
        match self.request.watch {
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
                 the adoption stops if a statement can fail on an inbox{or_if_idle}.",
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

    fn statement_search<'a>(&self, table: &'a Parent) -> Search<'a> {
        Search {
            table,
            partition_by: self.request.settings.partition_by.unwrap_or_default(),
            is_overridden: self.request.ignores_statements,
        }
    }

    fn watch_on<'a>(&self, table: &'a Parent) -> Watch<'a> {
        Watch {
            table,
            lock_timeout: self.request.lock_timeout,
            cost_of_updates: None,
        }
    }

    /// Plans the steps that are left. Fails if the table no longer fits.
    async fn plan_again(&self, session: &mut Session, baseline: &Baseline) -> Result<AdoptionPlan> {
        let table = catalog::table(session, &self.request.name).await?;
        let plan = self.plan(session, &table, baseline).await?;
        plan.report.require_ready(format!(
            "{} cannot be adopted in its current state.",
            self.request.name
        ))?;
        Ok(plan)
    }

    /// Decides whether the table fits, and plans the steps that are left. It changes nothing.
    async fn plan(
        &self,
        session: &mut Session,
        table: &Parent,
        baseline: &Baseline,
    ) -> Result<AdoptionPlan> {
        match check_layout(table, self.request.settings.partition_by) {
            Ok(key) => manage::plan(&self.request, session, table, Some(key)).await,
            Err(Defect::UnknownKey) => manage::plan(&self.request, session, table, None).await,
            Err(defect) if defect.is_other_version() => Err(Error::refused(
                format!("{}: {defect}", self.request.name),
                "Run `inboxd status` to see the remedy",
            )),
            Err(_) => replace::plan(&self.request, session, table, baseline).await,
        }
    }
}

/// The switch. Each attempt plans again, because a migration may be what the last one waited for.
struct SwitchAttempt<'a> {
    adoption: &'a Adoption,
    table: &'a Parent,
}

impl retries::Attempt for SwitchAttempt<'_> {
    type Output = AdoptionPlan;

    /// Does nothing if a migration has made an earlier step necessary again.
    async fn attempt(&self, session: &mut Session) -> Result<AdoptionPlan> {
        let baseline = Baseline::read(session, &self.table.name).await?;
        let plan = self.adoption.plan_again(session, &baseline).await?;
        if let Some(switch) = plan.pending_switch() {
            switch.attempt(session, self.table).await?;
        }
        Ok(plan)
    }
}
