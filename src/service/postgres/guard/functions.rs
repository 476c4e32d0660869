//! Generates the SQL functions of the guard trigger, with its state written in as constants.

use crate::service::{
    error::{Error, Result},
    inbox::{BYPASSED, GuardState, ObjectNames, PartitionMarker, QualifiedName, marker},
    inspect::{GuardDefect, Inbox, Key, Parent, body_checksum, guard_signature},
    postgres::{
        Session, Sql, ToSql, advisory_locks::SEQUENCE_LOCKS, catalog, key_sql, sql, sql_file,
    },
};

/// The PL/pgSQL statements that make the guard search all days, until a run has repaired it.
pub(crate) fn report_bypass(names: &ObjectNames) -> Sql {
    sql!(
        sql_file!("guard/report_bypass"),
        sequence = names.sequence(),
        sequence_name = names.sequence().quoted(),
        bypassed = BYPASSED,
        marker = PartitionMarker::damaged().to_comment(),
    )
}

pub(crate) struct Guard {
    pub(crate) parent: Parent,
    pub(crate) key: Key,
    pub(crate) names: ObjectNames,
    pub(crate) state: GuardState,
}

impl Guard {
    pub(crate) fn new(inbox: &Inbox, state: GuardState) -> Self {
        Self {
            parent: inbox.parent.clone(),
            key: inbox.key.clone(),
            names: inbox.object_names(),
            state,
        }
    }

    /// Reads the guard's state from the catalog, since an earlier step may have changed it.
    pub(crate) async fn load(session: &mut Session, inbox: &QualifiedName) -> Result<Self> {
        let table = catalog::table(session, inbox).await?;
        let refuse =
            |defect: GuardDefect| Err(Error::refused(defect.to_string(), "Run `inboxd run`"));
        let (Some(objects), Some(key), Some(state)) =
            (&table.objects, Key::of(&table), table.guard_state())
        else {
            return refuse(GuardDefect::Triggers);
        };
        Ok(Self {
            names: objects.names.clone(),
            parent: table,
            key,
            state,
        })
    }

    /// Changes the guard's state and installs the result, unless the state stays the same.
    pub(crate) async fn change(
        &mut self,
        session: &mut Session,
        transition: impl FnOnce(&mut GuardState),
    ) -> Result<()> {
        let before = self.state.clone();
        transition(&mut self.state);
        if self.state == before {
            return Ok(());
        }
        let statements = self.save();
        session.execute_as(&self.parent.owner, statements).await
    }

    /// Returns the statements that install the state. Open transactions may still use the old one.
    pub(crate) fn save(&mut self) -> Vec<Sql> {
        let signature = guard_signature(&self.parent, &self.key, &self.names.prefix.schema);
        if self.state.signature != signature {
            // The key's definition changed, so the hashes in the filter may no longer match.
            (self.state.filter, self.state.signature) = (None, signature);
        }
        self.state.old_transactions = None;
        let functions = self.functions();
        self.state.checksum = body_checksum(&functions.to_string());
        vec![functions, self.comment()]
    }

    pub(crate) fn functions(&self) -> Sql {
        let GuardState {
            seed,
            open,
            closed_before,
            known_days,
            filter,
            is_pinned,
            ..
        } = &self.state;
        let (filter, new) = (filter.as_ref(), key_sql::fields(&self.key, "new"));
        let until = filter.map(|filter| filter.until);
        let fast_day = until.filter(|day| day == closed_before);
        sql!(
            sql_file!("guard/guard"),
            guard = self.names.guard(),
            day_function = self.names.day_function(),
            inbox = self.parent.name,
            name = self.parent.name.quoted(),
            hash = key_sql::hash(&self.key, &new, *seed),
            lock = key_sql::lock(&self.key, &new, sql!("hash")),
            bypassed = BYPASSED,
            report_bypass = report_bypass(&self.names),
            same_key = key_sql::matches(&self.key, &new),
            conflict_target = format!("({})", self.key.names().to_sql()),
            first_open = open.first_open,
            last_day = open.last_day,
            closed_before,
            days = known_days,
            is_pinned,
            last_accepted_day = is_pinned.then_some(closed_before).or(known_days.last()),
            has_keyless_day = self.parent.partitions.iter().any(|day| day.is_partitioned),
            latest = self.names.sequence().quoted(),
            sequence_locks = SEQUENCE_LOCKS,
            filter = self.filter_source(filter),
            last_bucket = filter.map_or(0, |filter| filter.buckets - 1),
            filter_until = until.unwrap_or(*closed_before),
            yesterday = until
                .map(|day| day.plus(-1))
                .filter(|day| known_days.contains(day)),
            fast_day,
            fast_day_number = fast_day.map(|day| day.number()),
        )
    }

    pub(crate) fn comment(&self) -> Sql {
        sql!(
            "comment on function {guard}() is {state}",
            guard = self.names.guard(),
            state = marker::encode(&self.state)
        )
    }

    pub(crate) fn raise_latest_day(&self) -> Sql {
        sql!(
            sql_file!("guard/raise_latest_day"),
            inbox = self.parent.name,
            closed_before = self.state.closed_before,
            latest = self.names.sequence().quoted(),
            sequence_locks = SEQUENCE_LOCKS,
        )
    }
}
