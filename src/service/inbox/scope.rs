//! Decides which of the settings in the file, the variables and the flags apply to an inbox.

use std::collections::{BTreeMap, BTreeSet};

use super::{Policy, QualifiedName, Safeguards, Settings};

/// The inboxes that a command works on, and the policy settings that were given for them.
///
/// Flags override variables, and variables override the file. But a variable for all inboxes never
/// makes one of several keep less than its section says, or else than its stored policy does.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scope {
    /// The sections of the configuration file, and the variables if `INBOXD_TABLE` names their
    /// table. Later entries override earlier ones. An entry without a table applies to all inboxes.
    pub(crate) settings: Vec<Settings>,
    /// The variables for all inboxes. Only `--inbox` gives them a table.
    pub(crate) variables: Box<Settings>,
    pub(crate) flags: Box<Settings>,
    /// The one inbox that the command is limited to. `None` if it works on all inboxes.
    pub(crate) only: Option<QualifiedName>,
    pub(crate) has_several_databases: bool,
    /// The stored policy of each inbox of the database, also outside the scope. Empty until the
    /// database has been read.
    pub(crate) policies: BTreeMap<QualifiedName, Policy>,
}

impl Scope {
    pub(crate) fn includes(&self, inbox: &QualifiedName) -> bool {
        self.only.as_ref().is_none_or(|only| only == inbox)
    }

    pub(crate) fn has_settings(&self) -> bool {
        !self.entries().all(Settings::is_empty)
    }

    /// The settings to store for this inbox, from the configuration and the flags.
    pub(crate) fn settings_for(&self, inbox: &QualifiedName) -> Settings {
        let configured = self.without_flags(inbox, self.policies.get(inbox));
        combine([&configured, &self.flags], inbox)
    }

    /// Like [`Self::settings_for`], but with the variables that the stored policy overrules.
    pub(crate) fn wanted_for(&self, inbox: &QualifiedName) -> Settings {
        combine([&self.without_flags(inbox, None), &self.flags], inbox)
    }

    /// Describes what a run without flags will change, once the inbox has this policy.
    pub(crate) fn pending_change(&self, inbox: &QualifiedName, policy: &Policy) -> Option<String> {
        self.without_flags(inbox, Some(policy))
            .pending_change(policy)
    }

    /// Describes how a later run without the flags will change what they have stored for an inbox.
    pub(crate) fn pending_change_of_flags(&self, inbox: &QualifiedName) -> Option<String> {
        let before = self.policies.get(inbox).cloned().unwrap_or_default();
        self.pending_change(inbox, &self.settings_for(inbox).apply_to(&before))
    }

    /// Combines the file and the variables for an inbox, by the rule on [`Scope`].
    fn without_flags(&self, inbox: &QualifiedName, stored: Option<&Policy>) -> Settings {
        let own = combine(&self.settings, inbox);
        let mut variables = combine([&*self.variables], inbox);
        if self.is_one_of_several(inbox) {
            let floor = match stored {
                Some(policy) => Safeguards::kept_by(&own.apply_to(policy)),
                None => Safeguards::of_settings(&own),
            };
            variables = not_below(variables, &floor);
        }
        variables.or(own)
    }

    fn is_one_of_several(&self, inbox: &QualifiedName) -> bool {
        let named = self.settings.iter().filter_map(|it| it.table.as_ref());
        let mut tables = named.chain(self.policies.keys());
        self.has_several_databases || tables.any(|table| table != inbox)
    }

    /// The tables that the settings name, sorted. Each is expected to be an inbox.
    pub(crate) fn named_tables(&self) -> Vec<QualifiedName> {
        let tables: BTreeSet<_> = self
            .entries()
            .filter_map(|settings| settings.table.clone())
            .filter(|table| self.includes(table))
            .collect();
        tables.into_iter().collect()
    }

    /// Adds a table without settings, as an `[[inbox]]` section with only `table` would.
    pub(crate) fn add_table(&mut self, table: QualifiedName) {
        self.settings.push(Settings {
            table: Some(table),
            ..Settings::default()
        });
    }

    fn entries(&self) -> impl Iterator<Item = &Settings> {
        self.settings.iter().chain([&*self.variables, &*self.flags])
    }
}

/// Combines the entries that apply to this inbox. A later entry overrides an earlier one.
fn combine<'a>(entries: impl IntoIterator<Item = &'a Settings>, inbox: &QualifiedName) -> Settings {
    let mut combined = Settings::default();
    for settings in entries {
        if settings.table.as_ref().is_none_or(|table| table == inbox) {
            combined = settings.clone().or(combined);
        }
    }
    combined
}

/// Leaves out the settings that would make an inbox keep less than it does with these values.
fn not_below(settings: Settings, floor: &Safeguards) -> Settings {
    // With every field named, the compiler asks for a new safeguard here.
    let Safeguards {
        retention,
        removal_delay,
        on_expiry,
        keep_while,
    } = floor.beyond(&settings.apply_to(&Policy::default()));
    Settings {
        retention: settings.retention.filter(|_| retention.is_none()),
        removal_delay: settings.removal_delay.filter(|_| removal_delay.is_none()),
        on_expiry: settings.on_expiry.filter(|_| on_expiry.is_none()),
        keep_while: settings.keep_while.filter(|_| keep_while.is_none()),
        ..settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{fixtures::*, inbox::OnExpiry};

    fn ahead_setting(table: Option<&str>, ahead: u16) -> Settings {
        Settings {
            table: table.map(name),
            ahead: Some(ahead),
            ..Settings::default()
        }
    }

    #[test]
    fn the_last_entry_that_applies_to_an_inbox_wins() {
        let mut scope = Scope {
            settings: vec![
                ahead_setting(Some("b"), 1),
                ahead_setting(None, 2),
                ahead_setting(Some("a"), 3),
            ],
            ..Scope::default()
        };
        scope.add_table(name("c"));

        for (table, ahead) in [("a", 3), ("b", 2), ("c", 2), ("d", 2)] {
            assert_eq!(
                scope.settings_for(&name(table)).ahead,
                Some(ahead),
                "{table}"
            );
        }
        assert_eq!(scope.named_tables(), ["a", "b", "c"].map(name));

        scope.only = Some(name("b"));
        assert_eq!(scope.named_tables(), [name("b")]);
    }

    #[test]
    fn a_variable_for_all_inboxes_never_makes_one_of_several_keep_less() {
        let inbox = name("inbox");
        let stored = Policy {
            retention: Some(30 * DAY),
            on_expiry: OnExpiry::Keep,
            keep_while: Some("open".into()),
            ..Policy::default()
        };
        let several = Scope {
            variables: Box::new(retention(7)),
            policies: [(name("inbox"), stored), (name("other"), Policy::default())].into(),
            ..Scope::default()
        };
        let alone = |scope: &mut Scope| _ = scope.policies.remove(&name("other"));
        let to = |days| format!("retention changes from 30 days to {days} days");
        cases! {
            given scope = several.clone();
            check brief(scope.settings_for(&inbox).pending_change(&scope.policies[&inbox]));

            unchanged() => "";
            scope.variables.table = Some(name("inbox")) => "";
            scope.variables.removal_delay = Some(HOUR) => "";
            scope.variables.on_expiry = Some(OnExpiry::Drop) => "";
            scope.variables.keep_while = Some("failed".into()) => "";
            scope.policies.insert(name("inbox"), Policy::unknown()) => "";
            scope.settings.push(retention(90)) => to(90);
            { alone(&mut scope); scope.has_several_databases = true } => "";
            { alone(&mut scope); scope.add_table(name("other")) } => "";

            alone(&mut scope) => to(7);
            { alone(&mut scope); scope.settings.push(retention(90)) } => to(7);
            scope.settings.push(retention(14)) => to(14);
            *scope.flags = retention(2) => to(2);
            *scope.variables = retention(60) => to(60);
            scope.variables.ahead = Some(1) => "ahead changes from 7 to 1";
        }
    }
}
