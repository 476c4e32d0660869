//! The defects that an inbox can have: the ways in which it differs from what inboxd would create.
//! `inspect/defects.rs` finds them, and `health/remedies.rs` describes each.

#![deny(clippy::wildcard_enum_match_arm)]

use serde::Deserialize;

use super::{
    Identifier, Index, Inheritance, Key, LoginObstacle, PartitionBy, QualifiedName, SessionSetting,
    TableObject,
};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    // With one of these defects, the table cannot be used as an inbox, and inboxd leaves it alone.
    #[error("the table does not exist")]
    NoTable,
    #[error("the table does not exist, because the inbox was renamed to {0}")]
    Renamed(QualifiedName),
    #[error("the table is not an inbox")]
    NotManaged,
    #[error("the table is not an inbox, but {0}")]
    Lookalike(Likeness),
    #[error("the table's definition cannot be read: {0}")]
    Unreadable(String),
    #[error("the inbox's functions were installed by a newer version of inboxd")]
    NewerVersion,
    #[error("the inbox was set up by a version of inboxd that is too old to upgrade from")]
    OldVersion {
        /// The guard's function, if its state is too old.
        guard: Option<QualifiedName>,
        /// The column that has the policy, and its comment, if the policy is too old.
        policy: Option<(Identifier, String)>,
    },
    #[error("the table is not partitioned by {0}")]
    OtherPartitionKey(PartitionBy),
    #[error("the column inbox_day was renamed")]
    RenamedDayColumn(Identifier),
    #[error("the columns of the message key are unknown or no longer exist")]
    UnknownKey,
    /// Has the table's foreign keys, one of which is the usual cause.
    #[error("the table is now managed by Citus, so the guard trigger does not work")]
    TakenOverByCitus(Vec<TableObject>),

    // The next maintenance run repairs the following defects.
    #[error(transparent)]
    Guard(GuardDefect),
    #[error("the trigger that detects a truncated partition is missing or was changed")]
    MissingChangeTrigger(Vec<QualifiedName>),
    #[error("a delete by ctid could also remove unrelated rows in other partitions")]
    MissingCtidCheck,
    #[error("row-level security is not enabled on some partitions")]
    UnprotectedPartitions(Vec<QualifiedName>),
    #[error("the replica identity is unsuitable for logical replication")]
    WrongIdentity(Vec<QualifiedName>),
    #[error("a partition has no unique index on the message key")]
    MissingKey {
        key: Key,
        tables: Vec<QualifiedName>,
        /// The parent's constraint, if a restore has left it invalid because of duplicate rows.
        invalid_key: Option<Box<Index>>,
    },

    // An operator has to repair the following defects by hand.
    #[error("the stored policy cannot be read")]
    UnreadablePolicy,
    #[error("an additional unique index can reject new messages")]
    OtherUniqueIndexes(Vec<TableObject>),
    #[error("a user-defined trigger can discard or change messages")]
    BeforeTriggers(Vec<TableObject>),
    #[error("a user-defined trigger fires for duplicate messages")]
    AfterTriggers(Vec<TableObject>),
    #[error("a rule rewrites inserts or updates")]
    Rules(Vec<TableObject>),
    #[error("a partition has a constraint that the inbox table does not have")]
    PartitionConstraints(Vec<TableObject>),
    #[error("inboxd's comment on a partition was replaced or removed")]
    UnmarkedPartitions(Vec<QualifiedName>),
    #[error("a sequence is exhausted")]
    ExhaustedSequences(Vec<QualifiedName>),
    /// Only a health check looks for this, because the catalog does not show it.
    #[error("a sequence is about to repeat stored ids")]
    LaggingSequence(LaggingSequence),
    #[error("a partition is unlogged")]
    UnloggedPartitions(Vec<QualifiedName>),
    #[error("forced row-level security hides stored messages from the guard trigger")]
    ForcedRowSecurity,
    #[error("a default partition prevents the removal of expired partitions")]
    DefaultPartition(QualifiedName),
    #[error("a foreign key prevents the removal of expired partitions")]
    IncomingForeignKeys(Vec<TableObject>),
    #[error("some of inboxd's objects are not owned by the inbox's owner")]
    OtherOwner {
        owner: Identifier,
        relations: Vec<QualifiedName>,
        functions: Vec<QualifiedName>,
    },
    #[error("a role has lost access that is required for inserts")]
    NoAccess(LostAccess),
    #[error("the database does not accept connections")]
    ClosedDatabase {
        name: Identifier,
        is_disallowed: bool,
        is_limit_zero: bool,
    },
    #[error("a role or database setting makes inserts fail")]
    HarmfulSetting {
        setting: SessionSetting,
        /// The role that has the setting, unless `consumer_roles` names it. It may be a person.
        guessed_login: Option<Identifier>,
    },
}

impl Defect {
    /// Whether the table is an inbox, but of a version that this program must leave alone.
    pub(crate) fn is_other_version(&self) -> bool {
        matches!(self, Self::NewerVersion | Self::OldVersion { .. })
    }

    /// Whether a duplicate can be accepted while the inbox has this defect.
    pub(crate) fn can_double_messages(&self) -> bool {
        match self {
            Self::Guard(defect) => defect.can_double_messages(),

            Self::MissingKey { .. } | Self::BeforeTriggers(_) | Self::Rules(_) => true,

            Self::NoTable
            | Self::Renamed(_)
            | Self::NotManaged
            | Self::Lookalike(_)
            | Self::Unreadable(_)
            | Self::NewerVersion
            | Self::OldVersion { .. }
            | Self::OtherPartitionKey(_)
            | Self::RenamedDayColumn(_)
            | Self::UnknownKey
            | Self::TakenOverByCitus(_)
            | Self::MissingChangeTrigger(_)
            | Self::MissingCtidCheck
            | Self::UnprotectedPartitions(_)
            | Self::WrongIdentity(_)
            | Self::UnreadablePolicy
            | Self::OtherUniqueIndexes(_)
            | Self::AfterTriggers(_)
            | Self::PartitionConstraints(_)
            | Self::UnmarkedPartitions(_)
            | Self::ExhaustedSequences(_)
            | Self::LaggingSequence(_)
            | Self::UnloggedPartitions(_)
            | Self::ForcedRowSecurity
            | Self::DefaultPartition(_)
            | Self::IncomingForeignKeys(_)
            | Self::OtherOwner { .. }
            | Self::NoAccess(_)
            | Self::ClosedDatabase { .. }
            | Self::HarmfulSetting { .. } => false,
        }
    }
}

/// Why consumers may use a table as an inbox, although it is none.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Likeness {
    #[error("has taken the newest partitions of one")]
    PresentDays,
    #[error("has a former name of the inbox {0}")]
    FormerName(QualifiedName),
    #[error("is a copy of one")]
    Copy,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GuardDefect {
    #[error("the guard trigger that detects duplicates is missing or disabled")]
    Triggers,
    #[error("the default of inbox_day is missing or was changed")]
    Default,
    #[error("the function {0} is missing or was changed")]
    Function(QualifiedName),
    #[error("a name or a key column's type has changed since the guard trigger was installed")]
    Renamed,
    /// The fast path finds the filter by name, and another inbox's schema may have taken that name.
    #[error("the schema with the guard trigger's objects was renamed")]
    RenamedSchema,
    #[error("a privilege that the guard trigger needs was revoked")]
    Privileges,
    #[error("the sequence that the guard trigger uses is missing or was changed")]
    Sequence,
    #[error("the duplicate filter (a table of message key hashes) is missing or was changed")]
    Filter,
    #[error(
        "a table with rows was attached manually, or its guard trigger was disabled for a time"
    )]
    UnknownRows,
    #[error("rows have bypassed the guard trigger, for example in a restore or bulk load")]
    Bypassed,
}

impl GuardDefect {
    /// Whether a duplicate can be accepted while the guard has this defect.
    pub(crate) fn can_double_messages(&self) -> bool {
        match self {
            Self::Triggers
            | Self::Default
            | Self::Function(_)
            | Self::Sequence
            | Self::Filter
            | Self::RenamedSchema
            | Self::UnknownRows
            | Self::Bypassed => true,

            // These only make inserts fail.
            Self::Renamed | Self::Privileges => false,
        }
    }
}

/// A sequence whose next values are stored already. See `sql/partitions/ids_ahead.sql`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, thiserror::Error)]
#[error("the sequence {name} is about to repeat stored values of the column {column}")]
pub(crate) struct LaggingSequence {
    pub(crate) name: QualifiedName,
    pub(crate) column: Identifier,
    pub(crate) is_identity: bool,
    /// The sequence's values are the multiples of `step`, plus `remainder`.
    pub(crate) step: i64,
    pub(crate) remainder: i64,
    /// The sequence must not be moved beyond this value. `None` if no stored id is beyond it.
    pub(crate) bound: Option<i64>,
}

/// The access that one role lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LostAccess {
    pub(crate) role: Identifier,
    pub(crate) missing: Vec<MissingAccess>,
    /// The group for which inboxd has remembered `role`, unless `consumer_roles` lists `role` too.
    pub(crate) last_member_of: Option<Identifier>,
}

/// A requirement for inserts that a role does not meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MissingAccess {
    Existence,
    Login(LoginObstacle),
    Membership(Identifier, Inheritance),
    Connect(Identifier),
    Usage(Identifier),
    Insert,
    Select,
    Sequence(QualifiedName),
    OwnersPrivileges,
    InsertPolicy,
    /// The named restrictive row-level security policy rejects every row that the role inserts.
    ExemptionFrom(Identifier),
}
