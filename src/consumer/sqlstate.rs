//! The error codes that the library recognises, named as in the appendix "PostgreSQL Error Codes".

pub(super) const FEATURE_NOT_SUPPORTED: &str = "0A000";
pub(super) const NUMERIC_VALUE_OUT_OF_RANGE: &str = "22003";
pub(super) const SEQUENCE_GENERATOR_LIMIT_EXCEEDED: &str = "2200H";
pub(super) const NOT_NULL_VIOLATION: &str = "23502";
pub(super) const CHECK_VIOLATION: &str = "23514";
pub(super) const READ_ONLY_SQL_TRANSACTION: &str = "25006";
pub(super) const NO_ACTIVE_SQL_TRANSACTION: &str = "25P01";
pub(super) const IN_FAILED_SQL_TRANSACTION: &str = "25P02";
pub(super) const IDLE_IN_TRANSACTION_SESSION_TIMEOUT: &str = "25P03";
pub(super) const TRANSACTION_TIMEOUT: &str = "25P04";
pub(super) const INVALID_PASSWORD: &str = "28P01";
pub(super) const INVALID_CURSOR_NAME: &str = "34000";
pub(super) const INVALID_SAVEPOINT_SPECIFICATION: &str = "3B001";
pub(super) const SERIALIZATION_FAILURE: &str = "40001";
pub(super) const DEADLOCK_DETECTED: &str = "40P01";
pub(super) const SYNTAX_ERROR: &str = "42601";
pub(super) const UNDEFINED_TABLE: &str = "42P01";
pub(super) const OUT_OF_MEMORY: &str = "53200";
pub(super) const PROGRAM_LIMIT_EXCEEDED: &str = "54000";
pub(super) const LOCK_NOT_AVAILABLE: &str = "55P03";
pub(super) const QUERY_CANCELED: &str = "57014";
pub(super) const DATA_CORRUPTED: &str = "XX001";
pub(super) const INDEX_CORRUPTED: &str = "XX002";

/// The code with which the guard trigger of inboxd refuses a day that is not open for inserts.
pub(super) const DAY_NOT_OPEN: &str = "IX002";

/// The classes of errors. A class is the first two characters of a code.
pub(super) mod class {
    pub(in crate::consumer) const CONNECTION_EXCEPTION: &str = "08";
    pub(in crate::consumer) const DATA_EXCEPTION: &str = "22";
    pub(in crate::consumer) const INVALID_SQL_STATEMENT_NAME: &str = "26";
    pub(in crate::consumer) const INVALID_AUTHORIZATION_SPECIFICATION: &str = "28";
    pub(in crate::consumer) const INVALID_CATALOG_NAME: &str = "3D";
    pub(in crate::consumer) const INVALID_SCHEMA_NAME: &str = "3F";
    pub(in crate::consumer) const SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION: &str = "42";
    pub(in crate::consumer) const INSUFFICIENT_RESOURCES: &str = "53";
    pub(in crate::consumer) const PROGRAM_LIMIT_EXCEEDED: &str = "54";
    pub(in crate::consumer) const OBJECT_NOT_IN_PREREQUISITE_STATE: &str = "55";
    pub(in crate::consumer) const OPERATOR_INTERVENTION: &str = "57";
    pub(in crate::consumer) const SYSTEM_ERROR: &str = "58";
}
