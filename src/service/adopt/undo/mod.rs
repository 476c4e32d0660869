//! `inboxd adopt --undo`: makes an ordinary table of an inbox, at any time, while consumers work.
//!
//! 1. The inbox is pinned to one partition, which takes all new rows from then on.
//! 2. The rows of each other partition move there, and the empty partition is dropped.
//! 3. The one remaining partition takes the place of the inbox, if it then is what is expected.
//!
//! The guard stays on until the last step, so the message key stays unique throughout. The pin is
//! part of the guard's state, so an interrupted undo can be run again or cancelled.

mod carry_over;
mod clashes;
mod columns;
mod commands;
mod cost;
mod description;
mod expected;
mod give_back;
mod keys;
mod move_rows;
mod original;
mod pin;
mod refusals;

use std::time::Duration;

use serde::Serialize;

pub(super) use self::original::Original;
use self::{
    cost::Moves,
    give_back::GiveBack,
    pin::{Pin, Target},
};
use super::{
    again::adopt_again,
    facts::Source,
    open_problems,
    report::Report,
    standby,
    step::{check_maintenance, lock_adoptions},
    watch,
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    health::check::Checker,
    inbox::{Defect, Inbox, Parent, Partition, QualifiedName, Stage, Trigger},
    plan::{self, Action},
    postgres::{
        Role, Session, Sql, WaitsFor, advisory_locks, catalog, guard::Guard, retries, run_lock,
        sql, steps, store,
    },
    run::{self, Context, command::Command, record},
};

const PREPARED_STATEMENTS: &str = "The table loses the column inbox_day. A prepared statement with \
    `select *` or `returning *` then fails with SQLSTATE 0A000 until it is prepared again, for \
    example after the client reconnects.";

/// An attempt to detach a partition waits 2 seconds for the transactions that use the inbox.
const DROP_RETRIES: usize = 9;

pub(crate) struct Undo {
    /// A context that is limited to the table. The runs of an undo store none of its settings, but
    /// remove nothing that those keep.
    pub(crate) context: Context,
    pub(crate) name: QualifiedName,
    /// The longest that inserts wait at a time.
    pub(crate) lock_timeout: Duration,
    /// Whether the operator accepts that triggers and publications see the moved rows.
    pub(crate) accepts_moves: bool,
    /// Whether the operator accepts a table that differs from the expected one.
    pub(crate) accepts_differences: bool,
}

/// What an undo has done.
#[derive(Default, Serialize)]
pub(crate) struct Undone {
    /// `false` if the table was ordinary already.
    #[serde(rename = "changed")]
    pub(crate) has_changed: bool,
    /// The differences that the operator has accepted.
    pub(crate) differences: Vec<String>,
    /// The command that makes the same inbox again. `None` if the table was no inbox.
    pub(crate) adopt_again: Option<String>,
    /// What the inserts need now that the table has further unique keys again.
    pub(crate) consumer_change: Option<String>,
    /// The tables with the rows that retention holds have saved. They stay.
    pub(crate) saved_rows: Vec<QualifiedName>,
    /// The problems that are no longer reported.
    pub(crate) problems: Vec<String>,
}

impl Undo {
    /// Returns the refusals, and what the undo will cost. It changes nothing.
    pub(crate) async fn assess(&self, session: &mut Session) -> Result<Report> {
        let table = catalog::table(session, &self.name).await?;
        let source = Source::read(session, &table).await?;
        let inboxd = Command::for_database(&self.context.database);
        let mut report = Report::default();
        report.add(refusals::check_can_be_undone(&table, &source, &inboxd));
        // A table without a guard has no partitions, so the checks below do not apply to it.
        if !table.is_guarded() || !report.is_ready() {
            return Ok(report);
        }

        let observation = self.context.observe(session).await?;
        if let Some(pause) = &observation.pause {
            report.add([refusals::explain_pause(pause, &inboxd)]);
        }
        report.add(check_maintenance(session, &table).await?);

        let standby_note = standby::note(&observation.server);
        let inbox = observation.only_inbox(&self.context.scope)?;
        report.add(refusals::check_surroundings(session, &inbox, &source, &inboxd).await?);

        let Some(target) = pin::likely_target(session, &inbox).await? else {
            report.add([refusals::explain_missing_target()]);
            return Ok(report);
        };
        report.add(refusals::check_partition_dependents(session, &inbox, &target).await?);
        report.add(refusals::check_differences(session, self, &inbox, &target).await?);
        self.assess_moves(session, &inbox, &source, &target, &mut report)
            .await?;

        for problem in self.open_problems().await? {
            let note = format!("inboxd will stop reporting this problem: {problem}");
            report.notes.push(note);
        }
        report.notes.push(PREPARED_STATEMENTS.into());
        report.notes.extend(consumer_change(&inbox));
        report.notes.extend(standby_note);
        report.notes.extend(target.expected.notes());
        report.notes.push(format!(
            "The undo deletes the inbox's policy, which includes its retention period. To adopt \
             the table again, run {}.",
            adopt_again(&self.context.database, &inbox)
        ));
        Ok(report)
    }

    /// The inbox's problems. No test insert is sent, because a dry run must fire no trigger.
    async fn open_problems(&self) -> Result<Vec<String>> {
        let time_for_tests = Duration::ZERO;
        let mut checker = Checker::new(self.context.database.connect().await?, time_for_tests);
        Ok(open_problems::find(&mut checker, &self.context).await)
    }

    /// Says what [`Self::apply`] would do to a table that is not an inbox. `None` for an inbox.
    pub(crate) async fn explain_ordinary_table(
        &self,
        session: &mut Session,
    ) -> Result<Option<String>> {
        let table = catalog::table(session, &self.name).await?;
        let source = Source::read(session, &table).await?;
        let effect = if source.day_function(&table).is_some() {
            "An undo would remove the column inbox_day, which an interrupted adoption has added"
        } else if table.is_guarded() || table.has_our_comments() {
            return Ok(None);
        } else if table.triggers.iter().any(Trigger::is_of_watch) {
            "An undo would remove the temporary triggers of an interrupted adoption"
        } else {
            "There is no adoption to undo"
        };
        Ok(Some(format!("{} is not an inbox. {effect}.", self.name)))
    }

    /// Adds the cost of the rows that must move, and what blocks their move. It reads all
    /// partitions.
    async fn assess_moves(
        &self,
        session: &mut Session,
        inbox: &Inbox,
        source: &Source,
        target: &Target<'_>,
        report: &mut Report,
    ) -> Result<()> {
        let moves = Moves::count(session, inbox, target).await?;
        report.add(refusals::check_defects(self, inbox, &moves));
        if moves.rows == 0 {
            return Ok(());
        }

        if !self.accepts_moves {
            report.add(refusals::check_publications(source));
        }
        // Forced row security is reported above, and would make these queries fail.
        if !inbox.defects.contains(&Defect::ForcedRowSecurity) {
            report.add(clashes::check_unique_keys(session, inbox, target).await?);
            report.add(clashes::check_unvalidated_constraints(session, inbox, target).await?);
        }
        report.notes.extend(moves.notes());
        report.notes.push(format!(
            "You can interrupt the undo. Afterwards, either run the same command to resume it, or \
             cancel it with {}.",
            commands::cancel(self)
        ));
        Ok(())
    }

    /// Applies the steps that are left, after [`Self::assess`] has found nothing against them.
    pub(crate) async fn apply(
        &self,
        session: &mut Session,
        progress: impl Fn(&str),
    ) -> Result<Undone> {
        lock_adoptions(session).await?;
        watch::remove_all(session, self.lock_timeout).await?;

        let table = catalog::table(session, &self.name).await?;
        let source = Source::read(session, &table).await?;
        // An adoption that was interrupted before its switch has only a column to take back.
        if let Some(function) = source.day_function(&table) {
            let step = give_back::remove_column_step(&table, &function, self.lock_timeout);
            step.apply(session, &table).await?;
            return Ok(Undone {
                has_changed: true,
                ..Undone::default()
            });
        }
        if !table.is_guarded() {
            // An undo that was killed after its last step has left the guard behind.
            return Ok(Undone {
                saved_rows: give_back::drop_guard(session, &table).await,
                ..Undone::default()
            });
        }

        let problems = self.open_problems().await?;
        self.pin_inbox(session, &progress).await?;
        match self.finish_after_pin(session, problems, &progress).await {
            Ok(undone) => Ok(Undone {
                saved_rows: give_back::drop_guard(session, &table).await,
                ..undone
            }),
            Err(error) => Err(self.explain_resume_and_cancel(error)),
        }
    }

    /// Removes all partitions but the pinned one, and makes that one the ordinary table.
    async fn finish_after_pin(
        &self,
        session: &mut Session,
        problems: Vec<String>,
        progress: &impl Fn(&str),
    ) -> Result<Undone> {
        let inbox = self.remove_other_partitions(session, progress).await?;

        progress(&format!("make {} an ordinary table", self.name));
        let differences = GiveBack::new(self, &inbox, &problems)?
            .apply(session)
            .await?;
        Ok(Undone {
            has_changed: true,
            differences: differences.iter().map(ToString::to_string).collect(),
            adopt_again: Some(adopt_again(&self.context.database, &inbox).line()),
            consumer_change: consumer_change(&inbox),
            problems,
            ..Undone::default()
        })
    }

    /// Adds the commands that resume and cancel the undo to an error that leaves the inbox pinned.
    fn explain_resume_and_cancel(&self, mut error: Error) -> Error {
        let resume = commands::resume(self);
        let remedy = match error.kind {
            ErrorKind::TableDiffers => {
                format!(
                    "Accept these differences with {}",
                    resume.with("--accept-differences")
                )
            }
            _ => format!("Fix the cause and resume the undo with {resume}"),
        };
        if error.kind == ErrorKind::Database {
            // The server's hint for a table that others depend on is `drop … cascade`, which
            // would destroy those objects.
            error.hint = None;
        }

        let text = format!(
            "{error}\nThe undo is unfinished, but consumers can still use the table. {remedy}, or \
             return to daily partitions with {}.",
            commands::cancel(self)
        );
        Error::new(error.kind, text)
    }

    /// Ends the pin of an unfinished undo. The next run opens today again.
    pub(crate) async fn cancel(&self, session: &mut Session) -> Result<()> {
        if !advisory_locks::try_adoption_lock(session).await? {
            let message = "an undo or an adoption is running on this database";
            return Err(Error::refused(
                message,
                "Stop that command first, with Ctrl-C",
            ));
        }
        let inbox = self.lock_and_observe(session).await?;
        if !inbox.is_pinned() {
            let message = format!("{} has no unfinished undo", self.name);
            return Err(Error::not_found(message));
        }

        // A partition that the undo has detached but not dropped is attached again by the next run.
        let mut guard = Guard::load(session, &self.name).await?;
        guard
            .change(session, |state| state.is_pinned = false)
            .await?;

        let event = self.event_sql(format!("cancel the undo of {}", self.name));
        store::write(session, vec![event]).await?;
        run_lock::release(session).await
    }

    /// Sends all new rows to one partition, unless an earlier undo has done that.
    async fn pin_inbox(&self, session: &mut Session, progress: &impl Fn(&str)) -> Result<()> {
        let mut inbox = self.lock_and_observe(session).await?;
        if Pin::choose(session, &inbox).await?.is_none() {
            run_lock::release(session).await?;
            progress(
                "perform a maintenance run first, to repair the guard trigger or to create a \
                 partition",
            );
            self.run_maintenance(session).await?;
            inbox = self.lock_and_observe(session).await?;
        }

        let Some(pin) = Pin::choose(session, &inbox).await? else {
            return Err(Error::refused(
                format!(
                    "{} has a damaged guard trigger, or has no partition that could take all rows",
                    self.name
                ),
                "Run `inboxd status` to see the cause and how to fix it",
            ));
        };
        if !inbox.is_pinned() {
            let event = self.event_sql(format!("begin to undo the adoption of {}", self.name));
            let step = pin.step(&inbox, self.lock_timeout, event);
            progress(&step.title);
            step.apply(session, &inbox.parent).await?;
        }
        run_lock::release(session).await
    }

    /// Does a maintenance run, which has a connection of its own, while `session` stays idle.
    async fn run_maintenance(&self, session: &mut Session) -> Result<()> {
        // The server would end the idle session if the run takes longer than a minute.
        let stay_connected = sql!("select set_config('idle_session_timeout', '0', false)");
        session
            .fetch_value::<String>(&Role::Login, stay_connected)
            .await?;
        run::run_after_repair(&self.context, run::log_progress).await?;
        Ok(())
    }

    /// Empties and drops every partition but the pinned one. Returns the inbox as it is afterwards,
    /// and keeps the run lock, so that no run changes it before the last step.
    async fn remove_other_partitions(
        &self,
        session: &mut Session,
        progress: &impl Fn(&str),
    ) -> Result<Inbox> {
        loop {
            let inbox = self.lock_and_observe(session).await?;
            steps::remove_hold_triggers(session, &inbox).await?;
            let Some(&partition) = pin::other_partitions(&inbox).first() else {
                return Ok(inbox);
            };
            // The move can take hours, and the other inboxes need their runs meanwhile.
            run_lock::release(session).await?;

            if partition.stage == Stage::Attached {
                move_rows::move_all_rows(session, &inbox, partition, progress).await?;
            }
            progress(&format!("drop the empty partition {}", partition.name));
            self.drop_empty_partition(session, &inbox.parent, partition)
                .await?;
        }
    }

    /// Removes a partition as a run does, so that no insert waits. It tries again while the
    /// partition is busy.
    async fn drop_empty_partition(
        &self,
        session: &mut Session,
        parent: &Parent,
        partition: &Partition,
    ) -> Result<()> {
        let removal = Removal {
            undo: self,
            partition,
        };
        let result =
            retries::while_busy(session, &removal, parent, WaitsFor::Users, DROP_RETRIES).await;
        result.map_err(|error| error.context(format!("drop {}", partition.name)))
    }

    /// Takes the run lock, which the caller must release, and returns the inbox as it is now. It
    /// also stores the inbox's partitions, so that a detached one is found again.
    async fn lock_and_observe(&self, session: &mut Session) -> Result<Inbox> {
        run_lock::acquire(session).await?;
        let observation = self.context.observe(session).await?;
        record::store_observation(session, &self.context, &observation).await?;
        observation.only_inbox(&self.context.scope)
    }

    /// The statement that adds an event about this inbox to the history.
    fn event_sql(&self, text: String) -> Sql {
        self.context.event_sql(Some(&self.name), text)
    }
}

/// Asks for the conflict target that the adoption has ruled out, if the table needs one.
fn consumer_change(inbox: &Inbox) -> Option<String> {
    let key = &inbox.key;
    let mut partitions = inbox.parent.attached();
    let has_further_key = partitions.any(|partition| key.other_indexes(partition).count() > 0);
    has_further_key.then(|| {
        format!(
            "After the undo, put the conflict target back into your inserts, as in \
             `on conflict {key} do nothing`. Without it, a new message that violates one of the \
             table's other unique keys is skipped as if it were a duplicate."
        )
    })
}

/// The removal of an emptied partition. Each attempt observes again, because a detach may be
/// pending.
struct Removal<'a> {
    undo: &'a Undo,
    partition: &'a Partition,
}

impl retries::Attempt for Removal<'_> {
    type Output = ();

    async fn attempt(&self, session: &mut Session) -> Result<()> {
        let inbox = self.undo.lock_and_observe(session).await?;
        let result = detach_and_drop(session, &inbox, &self.partition.name).await;
        run_lock::release(session).await?;
        result
    }
}

/// Goes on with the removal of a partition from whatever stage it has reached.
async fn detach_and_drop(session: &mut Session, inbox: &Inbox, name: &QualifiedName) -> Result<()> {
    let partitions = pin::other_partitions(inbox);
    let Some(partition) = partitions
        .into_iter()
        .find(|partition| partition.name == *name)
    else {
        return Ok(());
    };

    // A removal checks under its lock that the stored policy is the one that was observed.
    if let Some(step) = plan::store_policy(inbox) {
        steps::apply(session, &step.action, inbox).await?;
    }
    match partition.stage {
        Stage::Attached => steps::apply(session, &Action::Detach(partition.into()), inbox).await?,
        Stage::Detaching(_) => {
            steps::apply(session, &Action::Finalize(partition.into()), inbox).await?
        }
        Stage::Detached(_) | Stage::Gone => {}
    }

    // A load that bypasses the guard can add rows to any partition. They move in the next round.
    let attach_or_drop = if pin::has_rows(session, inbox, name).await? {
        Action::Attach(partition.into())
    } else {
        Action::Drop(partition.into())
    };
    steps::apply(session, &attach_or_drop, inbox).await
}
