//! Names of tables and roles. Every name in an SQL statement must go through [`quote`].

use std::{fmt, str::FromStr};

/// PostgreSQL truncates longer identifiers without an error.
const MAX_NAME_BYTES: usize = 63;

/// An inbox's name must leave room for the suffix that its partitions and their indexes get.
const MAX_TABLE_BYTES: usize = MAX_NAME_BYTES - "_YYYY_MM_DD_pkey".len();

/// The schema of a name that is written without one.
const DEFAULT_SCHEMA: &str = "public";

/// The name of a role, a schema or a column, as the catalog stores it.
#[cfg(feature = "service")]
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize, serde::Serialize,
)]
pub(crate) struct Identifier(pub(crate) String);

/// The name of a table, a sequence or a function, with its schema.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "service",
    derive(serde_with::SerializeDisplay, serde_with::DeserializeFromStr)
)]
pub(crate) struct QualifiedName {
    pub(crate) schema: String,
    pub(crate) name: String,
}

/// The error that is returned for a string that is not a valid name for an inbox table.
///
/// Its text gives the reason, such as a syntax error, a name that is too long, or a reserved
/// schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a valid name for an inbox: {0}")]
pub struct InvalidTable(&'static str);

impl QualifiedName {
    /// Parses `schema.table`, and also refuses a name that is too long or in a reserved schema.
    pub(crate) fn parse_inbox(text: &str) -> Result<Self, InvalidTable> {
        let parsed: Self = text.parse()?;
        match parsed.reason_unfit_for_inbox() {
            Some(reason) => Err(InvalidTable(reason)),
            None => Ok(parsed),
        }
    }

    /// The reason why an inbox cannot have this name, or `None` if it can.
    pub(crate) fn reason_unfit_for_inbox(&self) -> Option<&'static str> {
        if self.name.len() > MAX_TABLE_BYTES {
            Some(
                "the table name is longer than 47 bytes, which leaves no room for the suffixes in \
                 the names of its partitions and their indexes",
            )
        } else if self.schema.len() > MAX_NAME_BYTES {
            Some("the schema name is longer than 63 bytes")
        } else if is_reserved_schema(&self.schema) {
            Some(
                "the schema is reserved; use a schema other than inboxd, information_schema or \
                 one whose name begins with pg_",
            )
        } else {
            None
        }
    }

    /// The schema and the name in double quotes, safe to use in SQL.
    pub(crate) fn quoted(&self) -> String {
        format!("{}.{}", quote(&self.schema), quote(&self.name))
    }
}

#[cfg(feature = "service")]
impl QualifiedName {
    pub(crate) fn default_inbox() -> Self {
        Self {
            schema: DEFAULT_SCHEMA.into(),
            name: "inbox".into(),
        }
    }

    /// Appends a suffix, as in `public.inbox_guard`. A long name is truncated to fit in 63 bytes.
    pub(crate) fn with_suffix(&self, suffix: &str) -> Self {
        let room = MAX_NAME_BYTES - "_".len() - suffix.len();
        let start = &self.name[..self.name.floor_char_boundary(room)];
        self.sibling(format!("{start}_{suffix}"))
    }

    /// Returns another object's name, qualified with the same schema as this one.
    pub(crate) fn sibling(&self, name: impl Into<String>) -> Self {
        Self {
            schema: self.schema.clone(),
            name: name.into(),
        }
    }

    /// The name as shown in messages. The schema is left out if it is `public`.
    pub(crate) fn short(&self) -> String {
        if self.schema == DEFAULT_SCHEMA {
            quote_if_needed(&self.name)
        } else {
            self.to_string()
        }
    }
}

fn is_reserved_schema(schema: &str) -> bool {
    schema.starts_with("pg_") || schema == "information_schema" || schema == "inboxd"
}

/// Quotes an SQL identifier, even a plain one, because keywords differ between PostgreSQL versions.
pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Formats an identifier for display, with quotes only if it could not be parsed back without them.
fn quote_if_needed(name: &str) -> String {
    let is_plain = read_name(name).is_ok_and(|(parsed, _)| parsed == name);
    if is_plain {
        name.to_owned()
    } else {
        quote(name)
    }
}

#[cfg(feature = "service")]
impl fmt::Display for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quote_if_needed(&self.0))
    }
}

impl fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}",
            quote_if_needed(&self.schema),
            quote_if_needed(&self.name)
        )
    }
}

/// Parses `schema.table` with SQL's rules for quotes and case. The default schema is `public`.
impl FromStr for QualifiedName {
    type Err = InvalidTable;

    fn from_str(text: &str) -> Result<Self, InvalidTable> {
        let (first, after_first) = read_name(text)?;
        let (parsed, rest) = match after_first.strip_prefix('.') {
            Some(after_dot) => {
                let (name, rest) = read_name(after_dot)?;
                let schema = first;
                (Self { schema, name }, rest)
            }
            None => {
                let schema = DEFAULT_SCHEMA.to_owned();
                let name = first;
                (Self { schema, name }, after_first)
            }
        };

        if rest.starts_with('.') {
            Err(InvalidTable(
                "the name has more than one dot; use the form schema.table",
            ))
        } else if !rest.is_empty() {
            Err(InvalidTable("unexpected text after a closing double quote"))
        } else if parsed.schema.is_empty() || parsed.name.is_empty() {
            Err(InvalidTable("the schema name or the table name is empty"))
        } else if text.contains('\0') {
            Err(InvalidTable("the name contains a NUL byte"))
        } else {
            Ok(parsed)
        }
    }
}

/// Parses the identifier at the start of `text`, and returns it with the rest of the text.
fn read_name(text: &str) -> Result<(String, &str), InvalidTable> {
    match text.strip_prefix('"') {
        Some(after_quote) => read_quoted_name(after_quote),
        None => read_plain_name(text),
    }
}

/// Reads an unquoted name up to the next dot. Like PostgreSQL, it lowercases only ASCII letters.
fn read_plain_name(text: &str) -> Result<(String, &str), InvalidTable> {
    let end = text.find('.').unwrap_or(text.len());
    let (name, rest) = text.split_at(end);

    let is_plain = name
        .chars()
        .all(|c| c.is_alphanumeric() || c == '_' || c == '$');
    let has_bad_start = name.starts_with(|c: char| c.is_ascii_digit() || c == '$');
    if !is_plain || has_bad_start {
        return Err(InvalidTable(
            "a name that has special characters or begins with a digit needs double quotes, as in \
             \"my-schema\".\"Inbox\"",
        ));
    }
    Ok((name.to_ascii_lowercase(), rest))
}

/// Reads up to the closing quote. Two quotes in a row stand for one.
fn read_quoted_name(mut rest: &str) -> Result<(String, &str), InvalidTable> {
    let mut name = String::new();
    while let Some((before, after)) = rest.split_once('"') {
        name.push_str(before);
        let Some(after_second_quote) = after.strip_prefix('"') else {
            return Ok((name, after));
        };
        name.push('"');
        rest = after_second_quote;
    }
    Err(InvalidTable("a double quote is not closed"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_read_as_postgresql_reads_them() {
        for (text, schema, table) in [
            ("inbox", "public", "inbox"),
            ("Sales.Inbox", "sales", "inbox"),
            (r#""my-schema"."In""box""#, "my-schema", "In\"box"),
            (r#""a.b".c"#, "a.b", "c"),
        ] {
            let name = QualifiedName::parse_inbox(text).unwrap();
            assert_eq!((&*name.schema, &*name.name), (schema, table), "{text}");
        }
    }

    #[test]
    fn a_bad_name_is_refused_with_the_reason() {
        for (text, reason) in [
            ("", "empty"),
            ("a.", "empty"),
            ("a.b.c", "more than one dot"),
            ("my-inbox", "double quotes"),
            ("1st", "double quotes"),
            (r#""open"#, "not closed"),
            (r#""a"b"#, "after a closing double quote"),
            ("inboxd.x", "reserved"),
            ("pg_catalog.x", "reserved"),
            (&"x".repeat(48), "longer than 47"),
        ] {
            let error = QualifiedName::parse_inbox(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn every_form_of_a_name_reads_back(schema in "[^\0]{1,10}", name in "[^\0]{1,10}") {
            let name = QualifiedName { schema, name };
            for text in [name.to_string(), name.short(), name.quoted()] {
                prop_assert_eq!(text.parse(), Ok(name.clone()));
            }
        }
    }
}
