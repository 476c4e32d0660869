//! The last step of an undo: the inbox's only partition takes its name, and becomes an ordinary
//! table. Inserts wait for one short lock. The step commits only if the result is what is expected.

use std::time::Duration;

use super::{
    Undo, carry_over,
    description::{Description, Difference},
    expected::Expected,
    refusals,
};
use crate::service::{
    adopt::{
        again::adopt_again,
        baseline::{Baseline, Comparison},
        facts::Source,
        open_problems,
        report::Report,
        step::{AdoptionStep, apply_last_step},
    },
    error::{Error, ErrorKind, Result},
    inbox::{Inbox, Parent, QualifiedName, Relation},
    postgres::{Session, ddl::keep_while, guard::leftovers, retries, sql, store::inboxes},
};

pub(super) struct GiveBack<'a> {
    undo: &'a Undo,
    inbox: &'a Inbox,
    partition: &'a Relation,
    problems: &'a [String],
}

impl<'a> GiveBack<'a> {
    /// Fails unless the pinned partition is the only one.
    pub(super) fn new(undo: &'a Undo, inbox: &'a Inbox, problems: &'a [String]) -> Result<Self> {
        if let [partition] = inbox.parent.partition_relations.as_slice()
            && inbox.is_pinned()
        {
            return Ok(Self {
                undo,
                inbox,
                partition,
                problems,
            });
        }
        let message = format!("{} was changed while the undo was running", inbox.name());
        Err(Error::new(ErrorKind::Refused, message))
    }

    /// Makes the partition the ordinary table, and retries while the inbox is busy. Returns the
    /// differences that the operator has accepted.
    pub(super) async fn apply(&self, session: &mut Session) -> Result<Vec<Difference>> {
        apply_last_step(session, self, &self.inbox.parent).await
    }

    /// Builds the one transaction that replaces the inbox. The comparison comes last, so that it
    /// sees the publications too, and a difference rolls everything back.
    async fn plan_step(
        &self,
        session: &mut Session,
        baseline: Baseline,
        expected: &Expected,
    ) -> Result<AdoptionStep> {
        let parent = &self.inbox.parent;
        let source = Source::read(session, parent).await?;
        let mut report = Report::default();
        report.add(refusals::check_dependents(&source));
        report.require_ready(format!("{} cannot become an ordinary table.", parent.name))?;

        let mut locked = baseline.after_exclusive_lock;
        locked.extend(
            carry_over::plan_locked_statements(session, parent, self.partition, expected).await?,
        );

        let keep_while = keep_while::function_name(&self.inbox.object_names(), &self.inbox.stored);
        let adopt_again = adopt_again(&self.undo.context.database, self.inbox);
        let mut before = baseline.after_first_lock;
        before.extend([
            inboxes::delete_sql(self.inbox.stored.id),
            sql!("drop function if exists {keep_while}", keep_while),
            self.undo.event_sql(format!(
                "undo the adoption of {}. To adopt it again, run {adopt_again}{}",
                parent.name,
                open_problems::describe(self.problems, "; ")
            )),
        ]);

        let title = format!("make {} an ordinary table", parent.name);
        let lock_timeout = self.undo.lock_timeout;
        let mut step = AdoptionStep::exclusive(title, parent, lock_timeout, before, locked);
        // These run as the connected role, because the table's owner may not own the publications.
        let ending = &mut step.script.as_login;
        for membership in &source.memberships {
            ending.push(membership.add_table_sql(&parent.name));
        }
        if !self.undo.accepts_differences {
            // The baseline has used the same query, so inserts do not wait while it is planned.
            let comparison = Comparison::of_description(self.partition.oid);
            let differs = sql!("sqlstate 'IX010'");
            ending.push(
                comparison
                    .require_sql(session, &expected.table, differs)
                    .await?,
            );
        }
        Ok(step)
    }

    /// Turns the comparison's error, whose detail has the parts that it found, into an error that
    /// lists the differences. Fails only if that detail cannot be parsed, which is a bug.
    fn explain_differences(&self, expected: &Expected, error: &Error) -> Result<Error> {
        let found = error.detail.as_deref().unwrap_or_default();
        let actual: Description = serde_json::from_str(found).map_err(Error::bug)?;

        let mut text = format!(
            "{} is still an inbox, because the ordinary table would differ from the expected table \
             in these ways:",
            self.inbox.name()
        );
        for difference in expected.table.differences(&actual) {
            text += &format!("\n  - {difference}");
        }
        Ok(Error::new(ErrorKind::TableDiffers, text))
    }
}

/// Each attempt reads the inbox again, because a migration may be what the last one waited for.
impl retries::Attempt for GiveBack<'_> {
    type Output = Vec<Difference>;

    async fn attempt(&self, session: &mut Session) -> Result<Vec<Difference>> {
        let parent = &self.inbox.parent;
        let baseline = Baseline::read(session, &parent.name).await?;
        let expected = Expected::read(session, parent, self.partition).await?;
        let step = self.plan_step(session, baseline, &expected).await?;
        match step.attempt(session, parent).await {
            Err(error) if error.kind == ErrorKind::TableDiffers => {
                return Err(self.explain_differences(&expected, &error)?);
            }
            result => result?,
        }

        if !self.undo.accepts_differences {
            // The transaction has compared the result itself, and found no difference.
            return Ok(Vec::new());
        }
        let actual = Description::read(session, self.partition.oid).await?;
        Ok(expected.table.differences(&actual))
    }
}

/// Undoes an adoption that was interrupted before it replaced the table.
pub(super) fn remove_column_step(
    table: &Parent,
    function: &QualifiedName,
    lock_timeout: Duration,
) -> AdoptionStep {
    // The function stays if a copy of the table uses it too, or if the table has a new owner.
    let locked = sql!(
        "alter table {table} drop inbox_day;
begin
  drop function {function}();
exception when dependent_objects_still_exist or insufficient_privilege then
end",
        table = table.name,
        function
    );
    let before_lock = Vec::new();
    AdoptionStep::exclusive(
        "remove the column inbox_day",
        table,
        lock_timeout,
        before_lock,
        vec![locked],
    )
}

/// Drops the guard's functions, sequence and filters, once no inbox uses them. A failure is only
/// logged, because the table is ordinary by then. Returns the tables of saved rows, which stay.
///
/// This has a transaction of its own. After a rollback to a savepoint, a consumer keeps its lock on
/// the sequence but not on the table, so a wait for it with the table locked would deadlock.
pub(super) async fn drop_guard(session: &mut Session, table: &Parent) -> Vec<QualifiedName> {
    match leftovers::drop_all(session, &table.name).await {
        Ok(clean_up) => clean_up.saved_rows,
        Err(error) => {
            let cause = error.detail.unwrap_or(error.message);
            tracing::warn!(
                "the guard trigger's functions and other objects are no longer used, but could not \
                 be dropped: {cause}. Run the undo again later to drop them"
            );
            Vec::new()
        }
    }
}
