//! Decides whether inboxd's functions are intact, and whether they are of an older revision.
//!
//! A function is intact if it matches the checksum that was stored when it was installed, even if
//! this program would write other text.

use sha2::{Digest, Sha256};

use crate::service::inbox::{
    Function, FunctionMarker, GuardState, ObjectNames, OpenDays, OwnObjects, Parent, QualifiedName,
    marker::{self, REVISION},
};

/// A function whose text is the same for all inboxes, and never changes within a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FixedFunction {
    KeepKey,
    NoteChange,
    CheckCtid,
    /// It exists only while a partition has the trigger of a retention hold.
    SaveRow,
}

impl FixedFunction {
    pub(crate) const ALL: [Self; 4] = [
        Self::KeepKey,
        Self::NoteChange,
        Self::CheckCtid,
        Self::SaveRow,
    ];

    pub(crate) fn name(self, names: &ObjectNames) -> QualifiedName {
        match self {
            Self::KeepKey => names.keep_key(),
            Self::NoteChange => names.note_change(),
            Self::CheckCtid => names.check_ctid(),
            Self::SaveRow => names.save_row(),
        }
    }

    /// The statement that creates the function. Its only placeholder is `{function}`.
    pub(crate) fn template(self) -> &'static str {
        match self {
            Self::KeepKey => include_str!("../../../sql/guard/keep_key.sql"),
            Self::NoteChange => include_str!("../../../sql/partitions/note_change.sql"),
            Self::CheckCtid => include_str!("../../../sql/partitions/check_ctid.sql"),
            Self::SaveRow => include_str!("../../../sql/holds/save_row.sql"),
        }
    }

    /// The comment with which this program installs the function for a table.
    pub(crate) fn marker(self, table: &Parent) -> FunctionMarker {
        let attributes = match self {
            Self::KeepKey => "volatile search_path=pg_catalog, pg_temp",
            Self::CheckCtid => "volatile",
            Self::NoteChange => "volatile definer search_path=pg_catalog, pg_temp",
            Self::SaveRow => {
                "volatile definer search_path=pg_catalog, pg_temp extra_float_digits=1 \
                 DateStyle=iso IntervalStyle=postgres"
            }
        };
        // A guard names its table itself.
        let names_table = !table.is_guarded();
        FunctionMarker {
            revision: REVISION,
            checksum: checksum(last_body(self.template()), attributes),
            table: names_table.then(|| table.name.clone()),
        }
    }

    pub(super) fn is_intact(self, table: &Parent) -> bool {
        self.installed(table).is_some()
    }

    /// How the function was installed. `None` if it is missing or was changed.
    fn installed(self, table: &Parent) -> Option<FunctionMarker> {
        let objects = table.objects.as_ref()?;
        let function = objects.function(&self.name(&objects.names))?;
        let found = checksum_of(function);

        let stored: Option<FunctionMarker> = function.comment.as_deref().and_then(marker::decode);
        if let Some(stored) = stored
            && stored.checksum == found
        {
            return Some(stored);
        }
        // A function that has only lost its comment is intact too. The upgrade restores that.
        let unknown = FunctionMarker {
            revision: 0,
            ..self.marker(table)
        };
        (found == unknown.checksum).then_some(unknown)
    }
}

/// The intact functions that are of an older revision, or name another table. A damaged one needs
/// a repair, which is reported.
pub(crate) fn outdated_functions(table: &Parent) -> Vec<FixedFunction> {
    let is_outdated = |function: &FixedFunction| {
        let installed = function.installed(table).filter(|_| table.takes_triggers());
        installed
            .is_some_and(|it| it.revision < REVISION || it.table != function.marker(table).table)
    };
    FixedFunction::ALL.into_iter().filter(is_outdated).collect()
}

/// Whether a table's functions name this very table. `None` if they name no table at all.
pub(super) fn is_named_by_its_functions(table: &Parent) -> Option<bool> {
    if let Some(guard) = table.guard_state() {
        return Some(guard.was_installed_for(&table.name));
    }
    let name = table
        .functions()
        .find_map(|function| marker::decode::<FunctionMarker>(function.comment.as_ref()?)?.table)?;
    Some(name == table.name)
}

/// Whether the guard function and the default of `inbox_day` are of an older revision.
pub(crate) fn has_outdated_guard(table: &Parent) -> bool {
    table
        .guard_state()
        .is_some_and(|state| state.revision < REVISION)
}

pub(super) fn has_intact_guard(objects: &OwnObjects, state: &GuardState) -> bool {
    let function = objects.function(&objects.names.guard());
    function.is_some_and(|function| checksum_of(function) == state.checksum)
}

pub(super) fn has_intact_day_function(objects: &OwnObjects, state: &GuardState) -> bool {
    let function = objects.function(&objects.names.day_function());
    function.is_some_and(|function| checksum_of(function) == state.day_checksum)
}

/// Whether the function behind the default of `inbox_day` differs from what the guard's state
/// records. `false` if the function or the state is missing.
pub(crate) fn has_other_day_function(table: &Parent) -> bool {
    let (Some(objects), Some(state)) = (&table.objects, table.guard_state()) else {
        return false;
    };
    let exists = objects.function(&objects.names.day_function()).is_some();
    exists && !has_intact_day_function(objects, &state)
}

/// The checksum of the guard function, which is the last one that `script` creates.
pub(crate) fn guard_checksum(script: &str) -> String {
    checksum(last_body(script), "volatile definer")
}

/// The checksum of the default of `inbox_day`, whose body PostgreSQL prints in a form of its own.
pub(crate) fn day_checksum(open: OpenDays) -> String {
    let body = format!(
        "RETURN LEAST(GREATEST(((statement_timestamp() AT TIME ZONE 'UTC'::text))::date, \
         '{}'::date), '{}'::date)",
        open.first_open, open.last_day
    );
    checksum(&body, "stable")
}

/// A checksum is the SHA-256 of a function's body, followed by its [`Function::attributes`].
fn checksum(body: &str, attributes: &str) -> String {
    format!("{} {attributes}", hex::encode(Sha256::digest(body)))
}

fn checksum_of(function: &Function) -> String {
    format!("{} {}", function.checksum, function.attributes)
}

/// The last function body in an SQL script. The script must end with that body's `$tag$`.
fn last_body(script: &str) -> &str {
    let closing_tag = script.lines().last().unwrap_or_default();
    script.rsplit(closing_tag).nth(1).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{
        fixtures::*,
        inbox::{Defect, GuardDefect},
    };

    const UPGRADE: &str = "upgrade the functions";

    /// Installs a function as another build would, with a text that this program does not know.
    fn install_other(facts: &mut Facts, suffix: &str, revision: u32) {
        let table = FixedFunction::KeepKey.marker(&facts.table).table;
        let function = facts.function(suffix);
        function.checksum = "other".into();
        function.attributes = "stable".into();
        let checksum = checksum_of(function);
        function.comment = Some(marker::encode(&FunctionMarker {
            revision,
            checksum,
            table,
        }));
    }

    #[test]
    fn a_function_that_matches_its_stored_checksum_is_intact_whatever_its_text() {
        for inbox in [Facts::guarded(), Facts::by_message_id()] {
            cases! {
                given facts = inbox.clone();
                check (facts.defects().len(), facts.plan().as_str());

                install_other(&mut facts, "check_ctid", REVISION) => (0, "");
                install_other(&mut facts, "check_ctid", REVISION - 1) => (0, UPGRADE);
                install_other(&mut facts, "note_change", REVISION - 1) => (0, UPGRADE);
                facts.function("note_change").comment = None => (0, UPGRADE);
                {
                    install_other(&mut facts, "check_ctid", REVISION - 1);
                    facts.function("check_ctid").attributes.clear();
                } => (1, "repair the ctid check triggers");
            }
        }
    }

    #[test]
    fn an_inbox_with_a_function_of_a_newer_revision_is_not_maintained() {
        for mut facts in [Facts::guarded(), Facts::by_message_id()] {
            install_other(&mut facts, "note_change", REVISION + 1);
            let found = facts.discover();
            assert_eq!(found.unusable_tables[0].defect, Defect::NewerVersion);
        }
    }

    #[test]
    fn an_older_function_is_upgraded_unless_the_guard_needs_a_repair_or_maintenance_is_paused() {
        const REPAIR: &str = "repair the guard trigger";
        cases! {
            given facts = Facts::guarded().with(|facts| install_other(facts, "keep_key", 0));
            check facts.plan();

            unchanged() => UPGRADE;
            facts.change_guard(|state| state.is_pinned = true) => UPGRADE;
            facts.conditions.is_paused = true => "";
            facts.function("guard").checksum.clear() => REPAIR;
            facts.function("guard").attributes = "volatile".into() => REPAIR;
            facts.function("day").checksum.clear() => REPAIR;
            facts.function("keep_key").checksum.clear() => REPAIR;
        }
    }

    #[test]
    fn a_filter_in_another_format_is_rebuilt_without_a_deduplication_gap() {
        let mut facts = Facts::guarded();
        facts.change_guard(|state| state.signature = state.signature.replace("format", "former"));

        assert_eq!(facts.defects(), [Defect::Guard(GuardDefect::Renamed)]);
        assert_eq!(facts.plan(), "repair the guard trigger");
        assert_eq!(facts.inbox().gap(facts.conditions.now), None);
    }

    #[test]
    fn a_default_that_does_not_match_the_state_is_noticed() {
        cases! {
            given facts = Facts::guarded();
            check has_other_day_function(&facts.table);

            unchanged() => false;
            facts.function("day").checksum.clear() => true;
            facts.table.objects = None => false;
        }
    }

    #[test]
    fn the_checksum_covers_only_the_last_body_of_a_script() {
        let script = "create function a() as $f$ one $f$;\ncreate function b() as $f$ two\n$f$";
        assert_eq!(last_body(script), " two\n");
    }
}
