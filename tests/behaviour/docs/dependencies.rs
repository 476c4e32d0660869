//! The dependencies that the docs give are enough for each Rust example.
//!
//! Cargo compiles the examples with all dependencies of this package, and compiling a new crate
//! would take minutes. So this compares texts, and `tests/compatibility/snippets.rs` checks that
//! the list resolves.

use std::{fs, path::Path};

use toml::{Table, Value};

/// No example needs it. `broker/telemetry.rs` reads the library's metrics through it.
const EXPORTER: &str = "metrics-exporter-prometheus";

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

fn first_toml_block(page: &str) -> Table {
    let (_, rest) = page.split_once("```toml\n").unwrap();
    rest.split_once("```").unwrap().0.parse().unwrap()
}

fn version_of(dependency: &Value) -> &str {
    let version = dependency.get("version").unwrap_or(dependency);
    version.as_str().unwrap()
}

/// Whether the code has a path that begins with this crate, and does not import it from inboxd.
fn needs(code: &str, package: &str) -> bool {
    let name = package.replace('-', "_");
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (_, import) = code.split_once("use inboxd::").unwrap();
    let import = import.split_once(';').unwrap().0;
    let is_reexported = import.split(|c| !is_word(c)).any(|word| word == name);

    let mut paths = code.split(|c| !is_word(c) && c != ':');
    !is_reexported && paths.any(|path| path.starts_with(&format!("{name}::")))
}

#[test]
fn the_docs_list_each_crate_that_an_example_uses_in_the_version_that_is_tested() {
    let listed = first_toml_block(&read("docs/library.md"));
    let manifest: Table = read("Cargo.toml").parse().unwrap();
    let available = ["dependencies", "dev-dependencies"]
        .iter()
        .flat_map(|section| manifest[*section].as_table().unwrap());

    let examples = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")).unwrap();
    let examples: Vec<String> = examples
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension() == Some("rs".as_ref()))
        .map(read)
        .collect();
    for (package, tested) in available {
        let is_needed = package == EXPORTER || examples.iter().any(|code| needs(code, package));
        assert_eq!(listed.contains_key(package), is_needed, "{package}");
        if is_needed {
            let version = version_of(&listed[package]);
            assert!(version_of(tested).starts_with(version), "{package}");
        }
    }

    let mut for_brokers = listed;
    for_brokers.retain(|package, _| !["axum", "tracing"].contains(&package));
    let api_docs = read("src/lib.rs").replace("//! ", "");
    assert_eq!(first_toml_block(&api_docs), for_brokers);
}

#[test]
fn the_exporter_in_the_docs_brings_no_second_tls_provider() {
    let exporter = &first_toml_block(&read("docs/library.md"))[EXPORTER];
    assert_eq!(exporter["default-features"], Value::from(false));
    assert_eq!(exporter["features"], Value::from(vec!["http-listener"]));
}
