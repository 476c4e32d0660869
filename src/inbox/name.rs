//! The name of an inbox table, and the names derived from it.
//!
//! PostgreSQL silently cuts names that are too long. Here they are refused.

use std::{fmt, str::FromStr};

use super::Day;

/// The longest table name, in bytes, that leaves room for every derived name. PostgreSQL allows 63, and `_YYYY_MM_DD_pkey` has 16.
const MAX_TABLE_BYTES: usize = 47;
const MAX_NAME_BYTES: usize = 63;

/// The schema-qualified name of an inbox table.
///
/// It is written as in SQL: unquoted names fold to lower case, quoted names stay as they are, and the schema is `public` if it is
/// left out.
///
/// # Examples
/// ```
/// use inboxd::TableName;
///
/// let name: TableName = r#"Sales."Order Inbox""#.parse()?;
/// assert_eq!((name.schema(), name.table()), ("sales", "Order Inbox"));
/// assert_eq!(name.to_string(), r#"sales."Order Inbox""#);
/// assert!("x".repeat(48).parse::<TableName>().is_err());
/// # Ok::<(), inboxd::InvalidTable>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableName {
    schema: String,
    table: String,
}

/// A text that is not the name of a table which can be an inbox.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} cannot be the name of an inbox: {reason}")]
pub struct InvalidTable {
    text: String,
    reason: &'static str,
}

impl TableName {
    /// Takes both names as the catalog stores them, without quotes.
    ///
    /// # Errors
    /// If a name is empty, too long or contains a NUL byte, or if the schema belongs to PostgreSQL or to inboxd.
    pub fn new(schema: &str, table: &str) -> Result<Self, InvalidTable> {
        let reason = if schema.is_empty() || table.is_empty() {
            "a name is empty"
        } else if schema.contains('\0') || table.contains('\0') {
            "a name contains a NUL byte"
        } else if table.len() > MAX_TABLE_BYTES {
            "the table's name is longer than 47 bytes, which leaves no room for the names of its partitions"
        } else if schema.len() > MAX_NAME_BYTES {
            "the schema's name is longer than 63 bytes"
        } else if schema.starts_with("pg_") || schema == "information_schema" || schema == "inboxd"
        {
            "this schema is reserved"
        } else {
            return Ok(Self {
                schema: schema.to_owned(),
                table: table.to_owned(),
            });
        };
        Err(InvalidTable {
            text: format!("{schema}.{table}"),
            reason,
        })
    }

    /// The schema, without quotes.
    #[must_use]
    pub fn schema(&self) -> &str {
        &self.schema
    }

    /// The table, without quotes.
    #[must_use]
    pub fn table(&self) -> &str {
        &self.table
    }

    /// The name of a day's partition, `inbox_YYYY_MM_DD`, without schema and quotes.
    #[must_use]
    pub(crate) fn partition(&self, day: Day) -> String {
        format!("{}_{}", self.table, day.underscored())
    }

    /// Another object of the inbox, such as `public.inbox_guard` for the suffix `guard`, ready for SQL text.
    #[must_use]
    pub fn derived(&self, suffix: &str) -> String {
        self.sibling(&format!("{}_{suffix}", self.table))
    }

    /// Another relation in the inbox's schema, ready for SQL text.
    #[must_use]
    pub fn sibling(&self, relation: &str) -> String {
        format!("{}.{}", quote(&self.schema), quote(relation))
    }
}

/// The name ready for SQL text, with quotes where they are needed.
impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sibling(&self.table))
    }
}

impl FromStr for TableName {
    type Err = InvalidTable;

    fn from_str(text: &str) -> Result<Self, InvalidTable> {
        let invalid = |reason| InvalidTable {
            text: text.to_owned(),
            reason,
        };
        let mut names = Vec::new();
        let mut rest = text;
        loop {
            let (name, after) = read_name(rest).map_err(invalid)?;
            names.push(name);
            match after.strip_prefix('.') {
                Some(after) => rest = after,
                None if after.is_empty() => break,
                None => return Err(invalid("there is text behind a closing quote")),
            }
        }
        match names.as_slice() {
            [table] => Self::new("public", table),
            [schema, table] => Self::new(schema, table),
            _ => Err(invalid("it has more than one dot; write schema.table")),
        }
    }
}

impl serde::Serialize for TableName {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for TableName {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// Reads one name from the front and returns it with the rest of the text.
fn read_name(text: &str) -> Result<(String, &str), &'static str> {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find('.').unwrap_or(text.len());
        let (name, rest) = text.split_at(end);
        let is_plain = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
        if !name.chars().all(is_plain) || name.starts_with(|c: char| c.is_ascii_digit() || c == '$')
        {
            return Err(
                r#"a name with such characters needs double quotes, as in "my-schema"."Inbox""#,
            );
        }
        return Ok((name.to_ascii_lowercase(), rest));
    };
    let mut name = String::new();
    let mut rest = quoted;
    while let Some((before, after)) = rest.split_once('"') {
        name.push_str(before);
        match after.strip_prefix('"') {
            Some(after) => {
                name.push('"');
                rest = after;
            }
            None => return Ok((name, after)),
        }
    }
    Err("a quote is not closed")
}

/// Quotes a name unless it is plain enough to do without. Keywords are quoted as well.
pub(crate) fn quote(name: &str) -> String {
    let is_plain = name
        .bytes()
        .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && !RESERVED.split(' ').any(|word| word == name);
    if is_plain {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

/// PostgreSQL's reserved words, and those that cannot be the name of a table or a function.
const RESERVED: &str = "all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case \
    cast char character check coalesce collate collation column concurrently constraint create cross current_catalog \
    current_date current_role current_schema current_time current_timestamp current_user dec decimal default \
    deferrable desc distinct do else end except exists extract false fetch float for foreign freeze from full grant \
    greatest group grouping having ilike in initially inner inout int integer intersect interval into is isnull join \
    json_array json_arrayagg json_exists json_object json_objectagg json_query json_scalar json_serialize json_table \
    json_value lateral leading least left like limit localtime localtimestamp merge_action national natural nchar \
    none normalize not notnull null nullif numeric offset on only or order out outer overlaps overlay placing \
    position precision primary real references returning right row select session_user setof similar smallint some \
    substring symmetric system_user table tablesample then time timestamp to trailing treat trim true union unique \
    user using values varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists \
    xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";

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
            let name: TableName = text.parse().unwrap();
            assert_eq!((name.schema(), name.table()), (schema, table), "{text}");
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
            (r#""a"b"#, "behind a closing quote"),
            ("inboxd.x", "reserved"),
            ("pg_catalog.x", "reserved"),
            (
                "inbox_with_a_name_that_is_longer_than_47_bytes__",
                "longer than 47",
            ),
        ] {
            let error = text.parse::<TableName>().unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn what_is_displayed_reads_back(schema in "[^\0]{1,10}", table in "[^\0]{1,10}") {
            if let Ok(name) = TableName::new(&schema, &table) {
                prop_assert_eq!(name.to_string().parse::<TableName>(), Ok(name));
            }
        }
    }
}
