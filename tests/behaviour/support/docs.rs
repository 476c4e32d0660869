//! The scripts that the docs print.

use std::path::Path;

/// The text between a heading of a page in `docs/` and the next heading.
pub(crate) fn section(page: &str, heading: &str) -> String {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let page = std::fs::read_to_string(docs.join(page)).unwrap();
    let (_, rest) = page.split_once(&format!("## {heading}\n")).expect(heading);
    rest.split("\n##").next().unwrap().to_owned()
}

/// The shell scripts of a section. Each begins by turning off the options that the tests' shell
/// has, and a reader's does not.
pub(crate) fn scripts(page: &str, heading: &str) -> Vec<String> {
    let section = section(page, heading);
    let blocks = section.split("```");
    let scripts = blocks.filter_map(|block| block.strip_prefix("sh\n"));
    scripts
        .map(|script| format!("set +eu +o pipefail\n{script}"))
        .collect()
}
