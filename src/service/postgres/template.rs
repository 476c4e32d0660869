//! Builds SQL text from a constant template, and quotes each value according to its type.
//!
//! To prevent SQL injection, a string always becomes a literal. Only name types become identifiers.

use std::{collections::BTreeSet, fmt, time::Duration};

use chrono::{DateTime, Utc};
use serde::Serialize;
use uuid::Uuid;

use super::placeholders;
use crate::name::quote;
use crate::service::inbox::{Day, Identifier, QualifiedName};

/// The dollar quote of all templates. It is made longer if a value contains it.
const DOLLAR_QUOTE: &str = "$body$";

/// An SQL statement or fragment in which all values are already quoted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize)]
pub(crate) struct Sql(String);

/// Fills in a template: `sql!("drop table {table}", table)`, or with `table = expression`.
///
/// The template must be a constant. As in `format!`, a placeholder without an argument does not
/// compile, and neither does an argument without a placeholder.
macro_rules! sql {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($template:expr $(, $name:ident $(= $value:expr)?)* $(,)?) => {{
        const _: () =
            $crate::service::postgres::placeholders::check($template, [$(stringify!($name)),*]);
        $crate::service::postgres::Sql::render($template, &[$((
            stringify!($name),
            $crate::service::postgres::ToSql::to_sql(
                &$crate::service::postgres::sql!(@value $name $($value)?)
            ),
        )),*])
    }};
}

/// The text of a file in `sql/`, named without its extension.
macro_rules! sql_file {
    ($path:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/sql/", $path, ".sql"))
    };
}

pub(crate) use {sql, sql_file};

impl Sql {
    /// Fills in a template for [`sql!`], which has checked that each placeholder has a value. It
    /// makes only one pass, so that a value is never taken for a placeholder.
    pub(crate) fn render(template: &'static str, values: &[(&str, Self)]) -> Self {
        let dollar_quote = dollar_quote_for(values);
        let template = template.trim_end().replace(DOLLAR_QUOTE, &dollar_quote);

        let mut text = String::new();
        let mut rest = template.as_str();
        while let Some(placeholder) = placeholders::split(rest) {
            text.push_str(placeholder.before);
            if let Some((_, value)) = values.iter().find(|(name, _)| *name == placeholder.name) {
                text.push_str(&value.0);
            }
            rest = placeholder.after;
        }
        text.push_str(rest);
        Self(text)
    }

    /// Takes SQL that is part of the program and has no placeholders, such as a keyword.
    pub(crate) fn fixed(text: &'static str) -> Self {
        Self(text.to_owned())
    }

    pub(crate) fn join(
        parts: impl IntoIterator<Item = impl ToSql>,
        separator: &'static str,
    ) -> Self {
        let parts: Vec<String> = parts.into_iter().map(|part| part.to_sql().0).collect();
        Self(parts.join(separator))
    }

    /// Statements that set `inboxd.<name>` for the rest of the transaction.
    pub(crate) fn settings(values: &[(&str, String)]) -> Self {
        let statements = values.iter().map(|(name, value)| {
            let name = Identifier((*name).into());
            sql!("set local inboxd.{name} = {value};", name, value)
        });
        Self::join(statements, "\n")
    }

    /// Formats numbers as an array such as `{1, 2}`. This is a value for [`Self::settings`], which
    /// quotes it.
    pub(crate) fn array_setting(numbers: Vec<impl ToSql>) -> String {
        format!("{{{}}}", numbers.to_sql())
    }

    /// Formats a value as a string literal that contains its JSON.
    pub(crate) fn json(value: &impl Serialize) -> Self {
        serde_json::json!(value).to_string().to_sql()
    }

    /// Takes SQL text without quoting it. Only for trusted text, such as `pg_get_indexdef` returns.
    pub(crate) fn from_catalog(definition: &str) -> Self {
        Self(definition.to_owned())
    }
}

/// Returns a dollar quote that no value contains, so that no value can end the quoted text.
fn dollar_quote_for(values: &[(&str, Sql)]) -> String {
    let is_in_a_value = |quote: &str| values.iter().any(|(_, value)| value.0.contains(quote));
    let mut dollar_quote = DOLLAR_QUOTE.to_owned();
    while is_in_a_value(&dollar_quote) {
        // `$body$` becomes `$_body$`.
        dollar_quote.insert(1, '_');
    }
    dollar_quote
}

impl fmt::Display for Sql {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A value that can fill a placeholder. Its type decides how it is quoted.
pub(crate) trait ToSql {
    fn to_sql(&self) -> Sql;
}

impl ToSql for str {
    /// Quotes a string literal that means the same with any `standard_conforming_strings`. A NUL is
    /// escaped, so that the server rejects the literal. A raw one would cut the query short.
    fn to_sql(&self) -> Sql {
        let escaped = self
            .replace('\\', r"\\")
            .replace('\0', r"\000")
            .replace('\'', "''");
        let prefix = if escaped.contains('\\') { "E" } else { "" };
        Sql(format!("{prefix}'{escaped}'"))
    }
}

impl ToSql for String {
    fn to_sql(&self) -> Sql {
        self.as_str().to_sql()
    }
}

impl ToSql for Sql {
    fn to_sql(&self) -> Sql {
        self.clone()
    }
}

impl Identifier {
    /// The name as text. [`sql!`] quotes that as a string literal, and not as an identifier.
    pub(crate) fn as_literal(&self) -> &str {
        &self.0
    }
}

impl ToSql for Identifier {
    fn to_sql(&self) -> Sql {
        Sql(quote(&self.0))
    }
}

impl ToSql for QualifiedName {
    fn to_sql(&self) -> Sql {
        Sql(self.quoted())
    }
}

impl ToSql for bool {
    fn to_sql(&self) -> Sql {
        Sql(self.to_string())
    }
}

impl ToSql for i32 {
    fn to_sql(&self) -> Sql {
        Sql(self.to_string())
    }
}

impl ToSql for i64 {
    fn to_sql(&self) -> Sql {
        Sql(self.to_string())
    }
}

impl ToSql for u32 {
    fn to_sql(&self) -> Sql {
        Sql(self.to_string())
    }
}

/// A duration is written in milliseconds, the unit of PostgreSQL's timeout settings.
impl ToSql for Duration {
    fn to_sql(&self) -> Sql {
        Sql(self.as_millis().to_string())
    }
}

impl ToSql for Uuid {
    fn to_sql(&self) -> Sql {
        self.to_string().to_sql()
    }
}

impl ToSql for DateTime<Utc> {
    fn to_sql(&self) -> Sql {
        self.to_rfc3339().to_sql()
    }
}

impl ToSql for Day {
    fn to_sql(&self) -> Sql {
        Sql(format!("'{self}'::pg_catalog.date"))
    }
}

impl<T: ToSql + ?Sized> ToSql for &T {
    fn to_sql(&self) -> Sql {
        (**self).to_sql()
    }
}

impl<T: ToSql> ToSql for Option<T> {
    fn to_sql(&self) -> Sql {
        match self {
            Some(value) => value.to_sql(),
            None => sql!("null"),
        }
    }
}

impl<T: ToSql> ToSql for Vec<T> {
    fn to_sql(&self) -> Sql {
        Sql::join(self, ", ")
    }
}

impl<T: ToSql> ToSql for BTreeSet<T> {
    fn to_sql(&self) -> Sql {
        Sql::join(self, ", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_ends_no_quote_and_is_no_placeholder() {
        let name = Identifier(r#"a"{text}$body$"#.into());
        let text = r"b'\{name}";
        assert_eq!(
            sql!("do $body$ {name} {text} '{}' $body$", name, text).to_string(),
            r#"do $_body$ "a""{text}$body$" E'b''\\{name}' '{}' $_body$"#
        );
    }
}
