//! The defects that an inbox can have: the ways in which it differs from what inboxd would create.
//! `inspect/defects.rs` finds them, and `health/remedies.rs` has the remedy for each.

#![deny(clippy::wildcard_enum_match_arm)]

use super::{Identifier, Key, PartitionBy, QualifiedName, SessionSetting, TableObject};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    // With one of these defects, the table cannot be used as an inbox, and inboxd leaves it alone.
    #[error("the table does not exist")]
    NoTable,
    #[error("the table is not an inbox")]
    NotManaged,
    #[error("a newer inboxd has installed its guard")]
    NewerVersion,
    #[error("the table is not partitioned by {0}")]
    OtherPartitionKey(PartitionBy),
    #[error("the column inbox_day was renamed")]
    RenamedDayColumn(Identifier),
    #[error("the columns of the key are unknown or gone")]
    UnknownKey,
    /// Has the table's foreign keys, one of which is the usual cause.
    #[error("Citus has taken over the table, and the guard trigger does not work there")]
    TakenOverByCitus(Vec<TableObject>),

    // The next maintenance run repairs the following defects.
    #[error(transparent)]
    Guard(GuardDefect),
    #[error("the trigger that detects a truncated partition is missing or was changed")]
    MissingChangeTrigger(Vec<QualifiedName>),
    #[error("a delete by ctid would also hit other days")]
    MissingCtidCheck,
    #[error("row-level security does not hold for some partitions")]
    UnprotectedDays(Vec<QualifiedName>),
    #[error("the replica identity does not suit its publication")]
    WrongIdentity(Vec<QualifiedName>),
    #[error("a partition has no unique index on the key")]
    MissingKey {
        key: Key,
        tables: Vec<QualifiedName>,
    },

    // An operator has to repair the following defects by hand.
    #[error("its stored policy cannot be read")]
    UnreadablePolicy,
    #[error("a further unique index drops new messages")]
    OtherUniqueIndexes(Vec<TableObject>),
    #[error("a trigger can drop or change messages")]
    BeforeTriggers(Vec<TableObject>),
    #[error("a trigger fires for duplicates")]
    AfterTriggers(Vec<TableObject>),
    #[error("a rule rewrites inserts or updates")]
    Rules(Vec<TableObject>),
    #[error("a day has a constraint that the inbox does not have")]
    DayConstraints(Vec<TableObject>),
    #[error("our comment on a day was replaced")]
    UnmarkedDays(Vec<QualifiedName>),
    #[error("a sequence has reached its maximum")]
    ExhaustedSequences(Vec<QualifiedName>),
    #[error("a day is unlogged")]
    UnloggedDays(Vec<QualifiedName>),
    #[error("forced row-level security hides messages from the guard")]
    ForcedRowSecurity,
    #[error("a default partition keeps expired days from being removed")]
    DefaultPartition(QualifiedName),
    #[error("some of its objects have another owner")]
    OtherOwner {
        owner: Identifier,
        relations: Vec<QualifiedName>,
        functions: Vec<QualifiedName>,
    },
    #[error("a role has lost the access that inserts need")]
    NoAccess(Vec<(Identifier, MissingAccess)>),
    #[error("the database accepts no connections")]
    ClosedDatabase(Identifier),
    #[error("a setting of a role or of the database makes inserts fail")]
    HarmfulSetting(SessionSetting),
}

impl Defect {
    /// Whether a duplicate can be accepted while the inbox has this defect.
    pub(crate) fn can_double_messages(&self) -> bool {
        match self {
            Self::Guard(defect) => defect.can_double_messages(),

            Self::MissingKey { .. } | Self::BeforeTriggers(_) | Self::Rules(_) => true,

            Self::NoTable
            | Self::NotManaged
            | Self::NewerVersion
            | Self::OtherPartitionKey(_)
            | Self::RenamedDayColumn(_)
            | Self::UnknownKey
            | Self::TakenOverByCitus(_)
            | Self::MissingChangeTrigger(_)
            | Self::MissingCtidCheck
            | Self::UnprotectedDays(_)
            | Self::WrongIdentity(_)
            | Self::UnreadablePolicy
            | Self::OtherUniqueIndexes(_)
            | Self::AfterTriggers(_)
            | Self::DayConstraints(_)
            | Self::UnmarkedDays(_)
            | Self::ExhaustedSequences(_)
            | Self::UnloggedDays(_)
            | Self::ForcedRowSecurity
            | Self::DefaultPartition(_)
            | Self::OtherOwner { .. }
            | Self::NoAccess(_)
            | Self::ClosedDatabase(_)
            | Self::HarmfulSetting(_) => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GuardDefect {
    #[error("the guard is missing or disabled")]
    Triggers,
    #[error("the default of inbox_day is missing or was changed")]
    Default,
    #[error("the function {0} is missing or was changed")]
    Function(QualifiedName),
    #[error("a name or a key type has changed since the guard was installed")]
    Renamed,
    #[error("a privilege that the guard needs was revoked")]
    Privileges,
    #[error("the sequence of the guard is missing or was changed")]
    Sequence,
    #[error("the filter of the guard is missing or was changed")]
    Filter,
    #[error("a past day was attached by hand, or its guard was disabled for a while")]
    UnknownRows,
    #[error("rows have bypassed the guard, as in a restore or another bulk load")]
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
            | Self::UnknownRows
            | Self::Bypassed => true,

            // These only make inserts fail.
            Self::Renamed | Self::Privileges => false,
        }
    }
}

/// A requirement for inserts that a role does not meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MissingAccess {
    Existence,
    Login,
    Membership(Identifier),
    Connect(Identifier),
    Usage(Identifier),
    InsertAndSelect,
    Sequence(QualifiedName),
    OwnersPrivileges,
    InsertPolicy,
    /// The named restrictive row-level security policy rejects every row that the role inserts.
    ExemptionFrom(Identifier),
}
