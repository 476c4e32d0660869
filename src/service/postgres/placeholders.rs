//! Finds the placeholders of an SQL template, and checks them against the arguments of `sql!`.
//!
//! The functions are `const`, so that a mistake is an error of the compiler. That rules out
//! iterators, `format!` and `==` on strings.

/// A template, split at its first placeholder.
pub(super) struct Split<'a> {
    pub(super) before: &'a str,
    pub(super) name: &'a str,
    pub(super) after: &'a str,
}

/// Splits a template at its first placeholder. `None` if it has no placeholder.
///
/// A placeholder begins with a brace and a letter, `_` or a space. Other braces are plain text, as
/// in `'{}'`, `'{"a": 1}'` and `[0-9]{3}`.
pub(super) const fn split(template: &str) -> Option<Split<'_>> {
    let bytes = template.as_bytes();
    let mut index = 0;
    while index + 1 < bytes.len() {
        if bytes[index] == b'{'
            && matches!(bytes[index + 1], b'a'..=b'z' | b'A'..=b'Z' | b'_' | b' ')
        {
            let (before, rest) = template.split_at(index);
            let (name, after) = split_at_closing_brace(rest.split_at(1).1);
            return Some(Split {
                before,
                name,
                after,
            });
        }
        index += 1;
    }
    None
}

/// Splits text at its first `}`, and leaves that brace out.
const fn split_at_closing_brace(text: &str) -> (&str, &str) {
    let mut length = 0;
    while length < text.len() {
        if text.as_bytes()[length] == b'}' {
            let (name, rest) = text.split_at(length);
            return (name, rest.split_at(1).1);
        }
        length += 1;
    }
    panic!("sql!: a placeholder has no closing brace");
}

/// Panics unless each placeholder has an argument, and each argument has a placeholder.
pub(crate) const fn check<const N: usize>(template: &str, arguments: [&str; N]) {
    let mut is_used = [false; N];
    let mut rest = template;
    while let Some(placeholder) = split(rest) {
        match position(&arguments, placeholder.name) {
            Some(index) => is_used[index] = true,
            None => panic_with_name("sql!: no argument for the placeholder ", placeholder.name),
        }
        rest = placeholder.after;
    }

    let mut index = 0;
    while index < N {
        if !is_used[index] {
            panic_with_name("sql!: no placeholder for the argument ", arguments[index]);
        }
        index += 1;
    }
}

const fn position(names: &[&str], wanted: &str) -> Option<usize> {
    let mut index = 0;
    while index < names.len() {
        if is_equal(names[index].as_bytes(), wanted.as_bytes()) {
            return Some(index);
        }
        index += 1;
    }
    None
}

const fn is_equal(left: &[u8], right: &[u8]) -> bool {
    if left.len() != right.len() {
        return false;
    }
    let mut index = 0;
    while index < left.len() && left[index] == right[index] {
        index += 1;
    }
    index == left.len()
}

/// Panics with both texts. A `const fn` can panic with only one string, so this joins them.
const fn panic_with_name(mistake: &str, name: &str) -> ! {
    const MAX_NAME_BYTES: usize = 60;
    const MAX_MESSAGE_BYTES: usize = 128;
    let (name, _) = name.split_at(name.floor_char_boundary(MAX_NAME_BYTES));

    let mut buffer = [0; MAX_MESSAGE_BYTES];
    let (message, _) = buffer.split_at_mut(mistake.len() + name.len());
    let (start, end) = message.split_at_mut(mistake.len());
    start.copy_from_slice(mistake.as_bytes());
    end.copy_from_slice(name.as_bytes());

    match str::from_utf8(message) {
        Ok(message) => panic!("{}", message),
        // Both parts are strings, and the name was cut at a character boundary.
        Err(_) => unreachable!(),
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    /// The compiler's message for a template with the arguments `table` and `day`.
    fn mistake(template: &'static str) -> Option<String> {
        let panic = catch_unwind(|| check(template, ["table", "day"])).err()?;
        match panic.downcast::<String>() {
            Ok(message) => Some(*message),
            Err(panic) => Some(panic.downcast::<&str>().unwrap().to_string()),
        }
    }

    #[test]
    fn a_template_that_uses_exactly_its_arguments_is_accepted() {
        for template in [
            "{table}{day}",
            "select “{day}” from {table} where {day} > 0",
            r#"{table} '{}' '{"a": 1}' '{1, 2}' '[0-9]{3}' '[{].*[}]' {day} {"#,
        ] {
            assert_eq!(mistake(template), None, "{template}");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (template, message) in [
            ("{tabel} {day}", "no argument for the placeholder tabel"),
            (
                "{table} {day} {days}",
                "no argument for the placeholder days",
            ),
            ("{Table} {day}", "no argument for the placeholder Table"),
            ("{ table} {day}", "no argument for the placeholder  table"),
            ("{table {day}", "no argument for the placeholder table {day"),
            ("{table} {day", "a placeholder has no closing brace"),
            ("{table} day}", "no placeholder for the argument day"),
            ("{day}", "no placeholder for the argument table"),
        ] {
            assert_eq!(mistake(template), Some(format!("sql!: {message}")));
        }
    }
}
