//! The scripts of `docs/webhooks.md`.

use pulldown_cmark::{Event, Parser, Tag, TagEnd};

/// The scripts for one of the two designs.
pub(super) struct Design {
    pub(super) create: String,
    pub(super) adopt: String,
    pub(super) receive: String,
    pub(super) claim: String,
    /// A transaction in which a comment marks the place of the work.
    pub(super) finish: String,
}

pub(super) struct Guide {
    pub(super) two_tables: Design,
    pub(super) one_table: Design,
    pub(super) run_failed_jobs: String,
    pub(super) allow_no_payload: String,
    pub(super) move_unfinished: String,
    pub(super) remove_keep_while: String,
    pub(super) drop_columns: String,
}

impl Guide {
    /// Takes the page's code blocks in their order, and fails if one is left without a test.
    pub(super) fn read() -> Self {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/webhooks.md");
        let mut blocks = code_blocks(&std::fs::read_to_string(path).unwrap()).into_iter();
        let guide = Self {
            two_tables: Design::take(&mut blocks),
            run_failed_jobs: blocks.next().unwrap(),
            allow_no_payload: blocks.next().unwrap(),
            move_unfinished: blocks.next().unwrap(),
            remove_keep_while: blocks.next().unwrap(),
            drop_columns: blocks.next().unwrap(),
            one_table: Design::take(&mut blocks),
        };
        assert_eq!(blocks.next(), None);
        guide
    }
}

impl Design {
    fn take(blocks: &mut impl Iterator<Item = String>) -> Self {
        let mut next = || blocks.next().unwrap();
        Self {
            create: next(),
            adopt: next(),
            receive: next(),
            claim: next(),
            finish: next(),
        }
    }
}

fn code_blocks(page: &str) -> Vec<String> {
    let (mut blocks, mut open) = (Vec::new(), None);
    for event in Parser::new(page) {
        match event {
            Event::Start(Tag::CodeBlock(_)) => open = Some(String::new()),
            Event::Text(text) => open.iter_mut().for_each(|block| block.push_str(&text)),
            Event::End(TagEnd::CodeBlock) => blocks.extend(open.take()),
            _ => {}
        }
    }
    blocks
}
