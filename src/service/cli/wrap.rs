//! Wraps text to the width of a terminal. Commands are never broken, so that they can be copied.

use textwrap::{Options, WordSeparator, WordSplitter, core::Word};

/// Longer lines are hard to read, even if the terminal is wide enough for them.
const MAX_WIDTH: usize = 100;

/// Wraps the text for the terminal of this process.
pub(super) fn for_terminal(text: &str) -> String {
    wrap(text, textwrap::termwidth().min(MAX_WIDTH))
}

/// Wraps each line, except in a paragraph that begins with indentation, which is a command.
fn wrap(text: &str, width: usize) -> String {
    let wrap_paragraph = |paragraph: &str| {
        if paragraph.starts_with(' ') {
            return paragraph.to_owned();
        }
        let lines = paragraph.split('\n').map(|line| wrap_line(line, width));
        lines.collect::<Vec<_>>().join("\n")
    };
    let paragraphs: Vec<String> = text.split("\n\n").map(wrap_paragraph).collect();
    paragraphs.join("\n\n")
}

/// Wraps the last column of a line. If the other columns leave too little room, as in the row of a
/// table, the line stays as it is.
fn wrap_line(line: &str, width: usize) -> String {
    let (columns, text) = split_off_last_column(line);
    let indent = " ".repeat(textwrap::core::display_width(columns));
    if indent.len() > width / 2 {
        return line.to_owned();
    }

    let options = Options::new(width)
        .initial_indent(columns)
        .subsequent_indent(&indent)
        .word_separator(WordSeparator::Custom(words))
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);
    textwrap::fill(text, options)
}

/// Splits a line after its last gap of two spaces, and after the dash of a list item.
fn split_off_last_column(line: &str) -> (&str, &str) {
    let before_commands = line.split('`').next().unwrap_or_default();
    let start = before_commands.rfind("  ").map_or(0, |gap| gap + 2);
    let text = line[start..].trim_start_matches("- ");
    line.split_at(line.len() - text.len())
}

/// Splits a line at its spaces. A command in backticks counts as one word.
fn words(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut is_in_command = false;
    let words = line.split_inclusive(move |character| {
        is_in_command ^= character == '`';
        character == ' ' && !is_in_command
    });
    Box::new(words.map(Word::from))
}

#[cfg(test)]
mod tests {
    use super::wrap;

    #[test]
    fn a_long_line_continues_below_the_start_of_its_text() {
        for (text, wrapped) in [
            ("one two three four five", "one two three four\nfive"),
            (
                "a\n  one two three four five",
                "a\n  one two three four\n  five",
            ),
            (
                "a\n  - one two three four",
                "a\n  - one two three\n    four",
            ),
            (
                "NOTE  one two three four",
                "NOTE  one two three\n      four",
            ),
            (
                "Run `inboxd  repair --all` now",
                "Run\n`inboxd  repair --all`\nnow",
            ),
        ] {
            assert_eq!(wrap(text, 20), wrapped);
        }
    }

    #[test]
    fn commands_tables_and_empty_lines_stay_as_they_are() {
        for text in [
            "Try it:\n\n  insert into inbox values (1, 2, 3);\n\nDone.\n",
            "public.inbox  healthy  2027-03-01 and 2027-03-02",
            "\nsee-a-very-long-file-name.md\n\n\nend",
        ] {
            assert_eq!(wrap(text, 20), text);
        }
    }
}
