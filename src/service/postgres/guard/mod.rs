//! Installs and updates the guard, the trigger that finds duplicates across partitions. Its code
//! (`sql/guard/guard.sql`) and its state (`inbox/guard_state.rs`) change in one transaction.

pub(crate) mod attachments;
pub(super) mod filter;
mod install;
pub(crate) mod leftovers;
mod segment_sql;
pub(super) mod writers;

pub(crate) use self::install::{
    create_day_function_sql, create_objects_sql, create_sql, triggers_sql,
};
use crate::service::{
    error::{Error, Result},
    inbox::{
        BYPASSED, GuardDefect, GuardState, Inbox, Key, ObjectNames, Parent, PartitionMarker,
        QualifiedName, marker,
    },
    inspect::{day_checksum, guard_checksum, guard_signature},
    postgres::{
        Role, Session, Sql, ToSql, advisory_locks::SEQUENCE_LOCKS, catalog, key_sql, sql, sql_file,
    },
};

/// The guard of one inbox, with everything that is needed to generate its functions.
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

    /// Reads the guard's state, which an earlier step may have changed. The facts about the table
    /// are those of the observation, so a step that depends on its partitions needs [`Self::load`].
    pub(crate) async fn load_state(session: &mut Session, inbox: &Inbox) -> Result<Self> {
        let guard = inbox.object_names().guard();
        let query = sql!(
            "select obj_description(pg_proc.oid, 'pg_proc')
             from pg_proc join pg_namespace on pg_namespace.oid = pronamespace
             where nspname = {schema} and proname = {name} and pronargs = 0",
            schema = guard.schema,
            name = guard.name,
        );
        let comment: Option<String> = session.fetch_value(&Role::Login, query).await?;
        let state = comment.as_deref().and_then(marker::decode);
        Ok(Self::new(inbox, state.ok_or_else(missing_guard_error)?))
    }

    /// Reads the guard's state together with the current facts about its table.
    pub(crate) async fn load(session: &mut Session, inbox: &QualifiedName) -> Result<Self> {
        let parent = catalog::table(session, inbox).await?;
        let objects = parent.objects.as_ref().ok_or_else(missing_guard_error)?;
        let key = Key::of(&parent).ok_or_else(missing_guard_error)?;
        let state = parent.guard_state().ok_or_else(missing_guard_error)?;

        Ok(Self {
            names: objects.names.clone(),
            parent,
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

        let statements = self.save_sql();
        session.execute_as(&self.parent.owner, statements).await
    }

    /// Returns the statements that install the state. Open transactions may still use the old one.
    ///
    /// It first updates `self.state` to match: it sets the versions, signature and checksums,
    /// and forgets an outdated filter and the transactions listed for the previous change.
    pub(crate) fn save_sql(&mut self) -> Vec<Sql> {
        let signature = guard_signature(&self.parent, &self.key, &self.names.prefix.schema);
        if self.state.signature != signature {
            // The key's definition changed, so the hashes in the filter may no longer match.
            self.state.filter = None;
            self.state.signature = signature;
        }
        self.state.version = marker::VERSION;
        self.state.revision = marker::REVISION;
        self.state.old_transactions = None;

        let functions = self.functions_sql();
        self.state.checksum = guard_checksum(&functions.to_string());
        self.state.day_checksum = day_checksum(self.state.open);
        let grant = keep_day_function_public_sql(&self.names);
        vec![functions, self.state_comment_sql(), grant]
    }

    /// Returns the statement that raises the guard's sequence to the latest day that has rows.
    pub(crate) fn raise_latest_day_sql(&self) -> Sql {
        sql!(
            sql_file!("guard/raise_latest_day"),
            inbox = self.parent.name,
            closed_before = self.state.closed_before,
            latest = self.names.sequence().quoted(),
            sequence_locks = SEQUENCE_LOCKS,
        )
    }

    /// Returns the SQL that creates the guard's functions, with the state written in as constants.
    fn functions_sql(&self) -> Sql {
        let state = &self.state;
        let new_key = key_sql::fields(&self.key, "new");

        let hash = key_sql::hash(&self.key, &new_key, state.seed);
        let lock = key_sql::lock_id(&self.key, &new_key, sql!("hash"));
        let conflict_target = format!("({})", self.key.names().to_sql());
        // An adopted table that is partitioned has no unique key, so a key may occur twice.
        let has_keyless_partition = self
            .parent
            .partition_relations
            .iter()
            .any(|partition| partition.is_partitioned);

        let filter = state.filter.as_ref();
        let last_bucket = filter.map_or(0, |filter| filter.buckets - 1);
        let filter_until = filter.map_or(state.closed_before, |filter| filter.until);
        let fast_day = state.fast_day();

        sql!(
            sql_file!("guard/guard"),
            guard = self.names.guard(),
            day_function = self.names.day_function(),
            inbox = self.parent.name,
            name = self.parent.name.quoted(),
            hash,
            lock,
            bypassed = BYPASSED,
            report_bypass = report_bypass_sql(&self.names),
            same_key = key_sql::matches(&self.key, &new_key),
            conflict_target,
            first_open = state.open.first_open,
            last_day = state.open.last_day,
            closed_before = state.closed_before,
            days = state.known_days,
            is_pinned = state.is_pinned,
            last_accepted_day = state.last_accepted_day(),
            has_keyless_partition,
            latest = self.names.sequence().quoted(),
            sequence_locks = SEQUENCE_LOCKS,
            filter = filter::source_sql(&self.names, filter),
            last_bucket,
            filter_until,
            yesterday = state.last_filtered_day(),
            fast_day,
            fast_day_number = fast_day.map(|day| day.number()),
        )
    }

    /// Returns the statement that stores the state in the comment on the guard's function.
    fn state_comment_sql(&self) -> Sql {
        sql!(
            "comment on function {guard}() is {state}",
            guard = self.names.guard(),
            state = marker::encode(&self.state)
        )
    }
}

/// Lets all roles call the default of `inbox_day` again, if an event trigger has revoked that after
/// an earlier statement. Otherwise inserts would fail, and the repair would discard the filter.
fn keep_day_function_public_sql(names: &ObjectNames) -> Sql {
    let function = names.day_function();
    sql!(
        "do $body$ begin
  if not has_function_privilege('public', {signature}, 'execute') then
    grant execute on function {function}() to public;
  end if;
end $body$",
        signature = format!("{}()", function.quoted()),
        function,
    )
}

/// The PL/pgSQL statements that make the guard search all partitions, until a run has repaired it.
pub(crate) fn report_bypass_sql(names: &ObjectNames) -> Sql {
    sql!(
        sql_file!("guard/report_bypass"),
        sequence = names.sequence(),
        sequence_name = names.sequence().quoted(),
        sequence_locks = SEQUENCE_LOCKS,
        bypassed = BYPASSED,
        marker = PartitionMarker::damaged().to_comment(),
    )
}

fn missing_guard_error() -> Error {
    Error::refused(
        GuardDefect::Triggers.to_string(),
        "Run `inboxd run` to repair the guard trigger",
    )
}
