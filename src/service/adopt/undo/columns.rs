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
        let recorded_count = recorded.iter().position(|name| name == DAY_COLUMN);
        let recorded_count = recorded_count.unwrap_or(recorded.len());
        let present_count = present
            .iter()
            .position(|name| name.as_deref() == Some(DAY_COLUMN))
            .unwrap_or(present.len());
        if recorded_count == present_count {
            let names = recorded.iter().cloned().zip(present.iter().cloned());
            return Self {
                names: names.collect(),
            };
        }

        // A dump and a restore have closed the gaps of dropped columns, so only the names are left.
        // If one of those is new, a missing column may be the renamed one. Its keys then keep the
        // old name, cannot be created, and are reported as differences.
        let present: Vec<&String> = present[..present_count].iter().flatten().collect();
        if present.iter().any(|name| !recorded.contains(name)) {
            return Self::default();
        }
        let dropped = recorded[..recorded_count]
            .iter()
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
                Some(name) if is_column_position(&result, after) => result += name.as_ref()?,
                Some(_) | None => result += token,
            }
            rest = after;
        }
        Some(result)
    }
}

/// The length of the word, quoted name, string or single character at the start of a text.
fn token_length(text: &str) -> usize {
    let Some(first) = text.chars().next() else {
        return 0;
    };
    if is_in_word(first) {
        return text.find(|next| !is_in_word(next)).unwrap_or(text.len());
    }
    if first != '"' && first != '\'' {
        return first.len_utf8();
    }

    // A doubled quote looks like the end of one token and the start of the next.
    let mut end = 0;
    while text[end..].starts_with(first) {
        match text[end + 1..].find(first) {
            Some(length) => end += length + 2,
            None => return text.len(),
        }
    }
    end
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Whether a name at this place is a column. It could also be a type, a function, a collation, an
/// operator class or a parameter. PostgreSQL prints the keywords of expressions in capitals.
fn is_column_position(before: &str, after: &str) -> bool {
    let introducers = ["::", ".", "USING ", "COLLATE ", "EXTRACT("];
    // A name that directly follows an operand is an operator class or part of a type name.
    let follows_operand = before.strip_suffix(' ').is_some_and(|previous| {
        previous.ends_with(|last| matches!(last, 'a'..='z' | '0'..='9' | '_' | '"' | ')'))
    });
    !follows_operand
        && !introducers.iter().any(|text| before.ends_with(text))
        && !after.starts_with(['(', '.', '='])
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
