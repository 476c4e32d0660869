//! Follows the migrations that have renamed or dropped a column since the adoption, because the
//! recorded definitions of the keys still have the old names. All names are quoted as in SQL.

use std::collections::BTreeMap;

use crate::service::inbox::DAY_COLUMN;

/// For each recorded column that has changed, its present name. `None` if it was dropped.
#[derive(Debug, Default)]
pub(super) struct ColumnChanges {
    names: BTreeMap<String, Option<String>>,
}

impl ColumnChanges {
    /// Compares the recorded columns with the present ones. `present` has the columns of the inbox
    /// by their numbers, with `None` for a dropped one.
    pub(super) fn between(recorded: &[String], present: &[Option<String>]) -> Self {
        // The adoption adds `inbox_day` last, so the columns before it are those of the old table.
        // If their number is the same, each column still has its recorded position.
        let recorded_count = recorded
            .iter()
            .take_while(|name| *name != DAY_COLUMN)
            .count();
        let present_count = present
            .iter()
            .take_while(|name| name.as_deref() != Some(DAY_COLUMN))
            .count();
        if recorded_count == present_count {
            Self::by_position(recorded, present)
        } else {
            Self::by_name(recorded, &present[..present_count])
        }
    }

    fn by_position(recorded: &[String], present: &[Option<String>]) -> Self {
        let names = recorded.iter().cloned().zip(present.iter().cloned());
        Self {
            names: names.collect(),
        }
    }

    /// Finds the dropped columns after a dump and a restore have closed the gaps that they left.
    /// `present` has the columns before `inbox_day`.
    fn by_name(recorded: &[String], present: &[Option<String>]) -> Self {
        let present: Vec<&String> = present.iter().flatten().collect();
        // If a name is new, a missing column may be the renamed one. Its keys then keep the old
        // name, cannot be created, and are reported as differences.
        if present.iter().any(|name| !recorded.contains(name)) {
            return Self::default();
        }

        let dropped = recorded
            .iter()
            .take_while(|name| *name != DAY_COLUMN)
            .filter(|name| !present.contains(name));
        Self {
            names: dropped.map(|name| (name.clone(), None)).collect(),
        }
    }

    /// Rewrites the definition of an index, as PostgreSQL prints it. `None` if it has a dropped
    /// column, because PostgreSQL then drops the whole index.
    pub(super) fn rewrite_definition(&self, definition: &str) -> Option<String> {
        let mut result = String::new();
        let mut rest = definition;
        while !rest.is_empty() {
            let (token, after) = rest.split_at(token_length(rest));
            match self.names.get(token) {
                Some(present_name) if is_column_position(&result, after) => match present_name {
                    Some(name) => result += name,
                    None => return None,
                },
                Some(_) | None => result += token,
            }
            rest = after;
        }
        Some(result)
    }
}

/// The length of the word, quoted name, string or single character at the start of a text.
fn token_length(text: &str) -> usize {
    match text.chars().next() {
        None => 0,
        Some(quote @ ('"' | '\'')) => quoted_length(text, quote),
        Some(first) if is_word_character(first) => text
            .find(|next| !is_word_character(next))
            .unwrap_or(text.len()),
        Some(other) => other.len_utf8(),
    }
}

/// The length of the quoted name or string at the start of a text, including its quotes.
fn quoted_length(text: &str, quote: char) -> usize {
    // A doubled quote looks like the end of one token and the start of the next.
    let mut end = 0;
    while let Some(after_opening) = text[end..].strip_prefix(quote) {
        let Some(inner_length) = after_opening.find(quote) else {
            return text.len();
        };
        end += inner_length + 2 * quote.len_utf8();
    }
    end
}

fn is_word_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Whether a name at this place is a column. It could also be a type, a function, a collation, an
/// operator class or a parameter. PostgreSQL prints the keywords of expressions in capitals.
fn is_column_position(before: &str, after: &str) -> bool {
    // These introduce a type, a qualified name, an index method, a collation or a field of a date.
    let introducers = ["::", ".", "USING ", "COLLATE ", "EXTRACT("];
    // A name that directly follows an operand is an operator class or part of a type name.
    let follows_operand = before.strip_suffix(' ').is_some_and(|previous| {
        previous.ends_with(|last| matches!(last, 'a'..='z' | '0'..='9' | '_' | '"' | ')'))
    });
    let follows_introducer = introducers.iter().any(|text| before.ends_with(text));
    let is_function_schema_or_parameter = after.starts_with(['(', '.', '=']);
    !follows_operand && !follows_introducer && !is_function_schema_or_parameter
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The columns are separated by commas, and `-` is a dropped one.
    fn changes(recorded: &str, present: &str) -> ColumnChanges {
        let recorded: Vec<String> = recorded.split(',').map(String::from).collect();
        let present: Vec<Option<String>> = present
            .split(',')
            .map(|name| (name != "-").then(|| name.to_owned()))
            .collect();
        ColumnChanges::between(&recorded, &present)
    }

    #[test]
    fn only_the_columns_of_a_definition_are_renamed() {
        for (old, before, after) in [
            (
                "key",
                "primary key USING btree (key)",
                "primary key USING btree (new)",
            ),
            (
                "btree",
                "USING btree (btree DESC)",
                "USING btree (new DESC)",
            ),
            (
                "lower",
                "(lower(lower), public.lower)",
                "(lower(new), public.lower)",
            ),
            (
                "text",
                "((text)::text) WHERE (text <> 'text')",
                "((new)::text) WHERE (new <> 'text')",
            ),
            ("day", "(EXTRACT(day FROM day))", "(EXTRACT(day FROM new))"),
            (
                "zone",
                "((zone)::time with time zone)",
                "((new)::time with time zone)",
            ),
            (
                "ops",
                "(ops ops) WITH (ops='1')",
                "(new ops) WITH (ops='1')",
            ),
            (
                "a",
                "(a_1, a) WHERE ('it''s a' = a)",
                "(a_1, new) WHERE ('it''s a' = new)",
            ),
            (
                r#""C""#,
                r#"("C" COLLATE "C", "C""D")"#,
                r#"(new COLLATE "C", "C""D")"#,
            ),
        ] {
            let renamed = changes(&format!("{old},inbox_day"), "new,inbox_day");
            assert_eq!(renamed.rewrite_definition(before).as_deref(), Some(after));
        }
    }

    #[test]
    fn a_column_is_found_by_its_number_or_after_a_restore_by_its_name() {
        for (present, expected) in [
            ("a,b,c,inbox_day,d", Some("(a, b)")),
            ("b,a,c,inbox_day", Some("(b, a)")),
            ("a,x,-,inbox_day", Some("(a, x)")),
            ("a,-,c,inbox_day,b", None),
            ("a,b,inbox_day", Some("(a, b)")),
            ("a,c,inbox_day,b", None),
            ("a,x,inbox_day", Some("(a, b)")),
        ] {
            let result = changes("a,b,c,inbox_day", present).rewrite_definition("(a, b)");
            assert_eq!(result.as_deref(), expected, "{present}");
        }
    }
}
