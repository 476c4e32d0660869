//! README and docs: every link leads somewhere, and every snippet and command works.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use chrono::{TimeZone, Utc};
use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use crate::support::{Database, PATIENCE, Server, free_port, inboxd};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// What a driver puts into a statement.
const VALUES: [(&str, &str); 3] = [
    ("$1::uuid[]", "array[gen_random_uuid()]"),
    ("$1", "gen_random_uuid()"),
    ("$2", "'orders'"),
];

/// What is not run here, and why. Each must occur.
const NOT_RUN: [(&str, &str); 7] = [
    (
        r#""http-listener","#,
        "needs crates that are not in our lock file, and so cannot be resolved offline",
    ),
    (
        "kafka-consumer-groups.sh --bootstrap-server localhost:9092 --group billing --topic orders \
         \\\n    --reset-offsets --to-datetime 2027-03-01T06:00:00.000Z --execute",
        "needs Kafka and a consumer group that has records from that time",
    ),
    (
        r#"psql --set ON_ERROR_STOP=1 --file schema.sql "$TEST_DATABASE_URL""#,
        "needs a second database, and is run by adopt/empty_table.rs",
    ),
    (
        "deploy/quickstart --sample-messages",
        "builds the program and runs `inboxd serve --embedded`, which first_start.rs does",
    ),
    (
        "tests/quick",
        "runs the tests, and CI calls it before this one",
    ),
    (
        "select create_distributed_table('tenant_inbox', 'tenant_id');",
        "needs Citus, and is run by tests/citus",
    ),
    (
        "delete from partman.part_config where parent_table = 'public.inbox';",
        "needs pg_partman",
    ),
];

/// `inboxd serve` does not end. Here it ends once it answers.
const SERVE: &str = r#"inboxd() {
    if [[ $1 != serve ]]; then command inboxd "$@"; return; fi
    setpriv --pdeathsig=KILL inboxd "$@" & service=$!
    until (: <"/dev/tcp/${INBOXD_HTTP__LISTEN/://}") 2>/dev/null; do
        kill -0 $service; sleep 0.1
    done
    kill $service; wait $service
}
"#;

/// Without a database, a command ends with one of these errors once it has read its arguments.
const ARE_ARGUMENTS_VALID: &str = r#"inboxd() {
    output=$(env -u DATABASE_URL PG_BINDIR=/ inboxd "$@" 2>&1) || true
    echo "$output" >&2
    [[ $output =~ "no database is configured"|"contains no initdb" || $* == *--help ]]
}
"#;

/// Reads the dependency of a consumer, and resolves it.
const DEPENDENCY: &str = r#"bash -euo pipefail -c '
    mkdir src; touch src/lib.rs
    printf "[package]\nname = \"consumer\"\nedition = \"2024\"\n[dependencies]\n" >Cargo.toml
    cat >>Cargo.toml
    # The same crates, without the lock that another cargo may hold.
    mkdir home; ln -s "${CARGO_HOME:-$HOME/.cargo}"/* home
    CARGO_HOME=$PWD/home cargo tree --offline'"#;

/// The pages that users read, with those for contributors if `all`.
fn pages(all: bool) -> Vec<PathBuf> {
    let files = |folder: &str| {
        std::fs::read_dir(Path::new(ROOT).join(folder))
            .unwrap()
            .map(|file| file.unwrap().path())
    };
    let is_page = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "md");
    let pages = files("")
        .filter(|path| all || path.ends_with("README.md"))
        .chain(files("docs"));
    pages.filter(is_page).collect()
}

/// The name that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let kept = heading
        .chars()
        .filter(|character| character.is_alphanumeric() || " -_".contains(*character));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// The anchors and the links of a page.
fn anchors_and_links(markdown: &str) -> (BTreeSet<String>, Vec<String>) {
    let (mut anchors, mut links, mut heading) = (BTreeSet::new(), Vec::new(), None);
    for event in Parser::new(markdown) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
            Event::End(TagEnd::Heading(_)) => {
                anchors.extend(heading.take().map(|text| anchor(&text)))
            }
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                links.push(dest_url.into_string())
            }
            Event::Text(text) | Event::Code(text) => heading
                .iter_mut()
                .for_each(|heading| heading.push_str(&text)),
            _ => {}
        }
    }
    (anchors, links)
}

#[test]
fn every_link_between_the_files_resolves() {
    let mut checked = 0;
    for page in pages(true) {
        let (_, links) = anchors_and_links(&std::fs::read_to_string(&page).unwrap());
        for link in links.iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.parent().unwrap().join(file)
            };
            assert!(target.exists(), "{}: {link}", page.display());
            let leads = anchor.is_empty()
                || anchors_and_links(&std::fs::read_to_string(target).unwrap())
                    .0
                    .contains(anchor);
            assert!(leads, "{}: {link}", page.display());
            checked += 1;
        }
    }
    assert!(checked > 20, "{checked}");
}

/// The places in the docs that a source file names, each as a page and an anchor, which can be
/// empty. The forms are `docs/page.md`, `docs/page.md#anchor` and `"Heading" in docs/page.md`.
fn places_named_in(source: &str) -> Vec<(String, String)> {
    // A string or a comment can continue in the next line.
    let words = source
        .split_whitespace()
        .filter(|word| !["\\", "//", "///", "//!", "--", "#"].contains(word));
    let text = Vec::from_iter(words).join(" ").replace("\\\"", "\"");
    let is_in_name = |character: char| character.is_alphanumeric() || "-_".contains(character);

    let mut places = Vec::new();
    for (start, folder) in text.match_indices("docs/") {
        let rest = &text[start + folder.len()..];
        let name = rest.split(|it| !is_in_name(it)).next().unwrap();
        let Some(after) = rest[name.len()..].strip_prefix(".md") else {
            continue;
        };
        let section = if let Some(fragment) = after.strip_prefix('#') {
            fragment.split(|it| !is_in_name(it)).next().unwrap().into()
        } else if let Some(quoted) = text[..start].strip_suffix("\" in ") {
            anchor(quoted.rsplit('"').next().unwrap())
        } else {
            String::new()
        };
        places.push((format!("docs/{name}.md"), section));
    }
    places
}

#[test]
fn every_page_and_section_that_the_program_names_exists() {
    let mut paths = Vec::from(["src", "sql", "deploy"].map(|name| Path::new(ROOT).join(name)));
    let mut sections = 0;
    while let Some(path) = paths.pop() {
        if let Ok(entries) = path.read_dir() {
            paths.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }
        let source = std::fs::read(&path).unwrap();
        for (page, section) in places_named_in(&String::from_utf8_lossy(&source)) {
            let link = format!("{}: {page}#{section}", path.display());
            let markdown = std::fs::read_to_string(Path::new(ROOT).join(page)).expect(&link);
            if !section.is_empty() {
                assert!(anchors_and_links(&markdown).0.contains(&section), "{link}");
                sections += 1;
            }
        }
    }
    assert!(sections >= 10, "{sections}");
}

/// The snippets of a page: the language and the text. Commands and statements between the words
/// count too.
fn snippets(markdown: &str) -> Vec<(String, String)> {
    let mut snippets = Vec::new();
    let mut language = None;
    for event in Parser::new(markdown) {
        match event {
            Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(name))) => {
                language = Some(name.into_string())
            }
            Event::End(TagEnd::CodeBlock) => language = None,
            Event::Text(text) => snippets.extend(
                language
                    .clone()
                    .map(|language| (language, text.into_string())),
            ),
            Event::Code(text) if text.contains(['…', '<', '[']) => {} // stands for any value
            Event::Code(text) => match text.split_once(' ') {
                Some(("inboxd", _)) => snippets.push(("arguments".into(), text.into_string())),
                Some(("insert" | "update" | "delete" | "create", _)) => {
                    snippets.push(("sql".into(), text.into_string()))
                }
                _ => {}
            },
            _ => {}
        }
    }
    snippets
}

/// An inbox. If the snippet needs it, an ordinary table or an empty database instead.
async fn database_for(server: &Server, language: &str, snippet: &str) -> Database {
    let database = server.database().await;
    if snippet.contains("create table inbox") {
        return database;
    }
    if snippet.contains("adopt") {
        database
            .execute(
                "create table inbox (
                    message_id uuid primary key, topic text, processed_at timestamptz);
                 create table processed_events (event_id text primary key)",
            )
            .await;
    } else if ["sh", "sql", "toml"].contains(&language) && !snippet.contains("inboxd init") {
        inboxd(&database, &["init"])
            .clock(&server.clock)
            .run()
            .await
            .success();
    }
    if snippet.contains("drop schema if exists inboxd cascade") {
        database.execute("drop table inbox").await;
        let unmanage = inboxd(&database, &["unmanage", "--inbox=inbox"]);
        unmanage.clock(&server.clock).run().await.success();
    }
    if snippet.contains("inbox_held_20261222") {
        let hold = inboxd(&database, &["hold", "2026-12-22"]);
        hold.clock(&server.clock).run().await.success();
    }
    if snippet.contains("drop schema tenant_7") {
        database.execute("create schema tenant_7").await;
        let init = inboxd(&database, &["init", "--inbox=tenant_7.inbox"]);
        init.clock(&server.clock).run().await.success();
    }
    if snippet.contains("inbox_archive") {
        let keep = "alter table inbox detach partition inboxd_partitions.inbox_2026_12_24";
        database.execute(keep).await;
    }
    if snippet.contains("set status") {
        database.execute("alter table inbox add status text").await;
    }
    if snippet.contains("from backup") {
        database.execute("create table backup (like inbox)").await;
    }
    database
}

/// The shell command for snippets of a language, and its standard input.
fn runner(language: &str, snippet: String) -> (&'static str, String) {
    match language {
        "sh" => ("bash -euo pipefail", format!("{SERVE}{snippet}")),
        "rust" => ("cat", snippet),    // a documentation test compiles it
        "crontab" => ("cat", snippet), // `test_systemd.py` and `stuck_removals.rs` run these
        "nginx" => ("cat", snippet),   // `nginx.rs` runs it
        "text" => ("cat", snippet),    // it is output, and not a command
        // The bare name of a command stands for any use of it.
        "arguments" if snippet.split(' ').count() == 2 => ("bash -e", format!("{snippet} --help")),
        "arguments" => ("bash -e", format!("{ARE_ARGUMENTS_VALID}{snippet}")),
        "sql" => {
            let replace = |sql: String, (from, to): (&str, &str)| sql.replace(from, to);
            (
                "psql -X -v ON_ERROR_STOP=1 \"$DATABASE_URL\"",
                VALUES.into_iter().fold(snippet, replace),
            )
        }
        "toml" if snippet.contains("SHARD_02_URL") => (
            "bash -c 'cat >inboxd.toml
                SHARD_02_URL=$DATABASE_URL DATABASE_URL= inboxd plan --config inboxd.toml'",
            snippet,
        ),
        "toml" if snippet.contains("[[inbox]]") => (
            "bash -c 'cat >inboxd.toml; inboxd plan --config inboxd.toml'",
            snippet,
        ),
        "toml" => {
            // The docs of a release name its version before that is published.
            let patch = format!("\n[patch.crates-io]\ninboxd.path = {ROOT:?}\n");
            (DEPENDENCY, snippet.replace("../inboxd", ROOT) + &patch)
        }
        other => panic!("nothing here runs {other:?}: {snippet}"),
    }
}

/// Runs a command in an empty folder, with the program on its `PATH`.
async fn run_in_shell(server: &Server, database: &Database, command: &str, input: &str) -> Output {
    let program = Path::new(env!("CARGO_BIN_EXE_inboxd"))
        .parent()
        .unwrap()
        .display();
    let path = format!("{program}:{}", std::env::var("PATH").unwrap());

    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(
        Path::new(ROOT).join("Cargo.lock"),
        folder.path().join("Cargo.lock"),
    )
    .unwrap();
    let mut process = Command::new("setpriv");
    process
        .args(["--pdeathsig=KILL", "sh", "-c", &format!("exec {command}")])
        .current_dir(&folder);
    process
        .env("PATH", &path)
        .env("DATABASE_URL", &database.url)
        .envs(server.clock.environment());
    process.env("INBOXD_HTTP__LISTEN", format!("127.0.0.1:{}", free_port()));
    process
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut process = process.spawn().unwrap();
    process
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .await
        .unwrap();
    timeout(PATIENCE, process.wait_with_output())
        .await
        .expect(input)
        .unwrap()
}

#[tokio::test]
async fn every_command_and_snippet_works() {
    let server = Server::start(&[]);
    server
        .clock
        .set(Utc.with_ymd_and_hms(2026, 12, 22, 12, 0, 0).unwrap()); // the day in the documents
    server
        .database()
        .await
        .execute("create role inboxd login; create role orders login; create role tenant_7 login")
        .await;
    let mut unused = BTreeSet::from(NOT_RUN.map(|(text, _)| text));
    // `orms.rs`, `guides.rs`, `tests/deployments` and `tests/behaviour` run these pages' snippets.
    let run_elsewhere = [
        "orms.md",
        "tutorial.md",
        "installing.md",
        "replication.md",
        "uuidv7.md",
        "webhooks.md",
    ];
    let is_run_here = |page: &&PathBuf| !run_elsewhere.iter().any(|name| page.ends_with(name));
    for page in pages(false).iter().filter(is_run_here) {
        for (language, mut snippet) in snippets(&std::fs::read_to_string(page).unwrap()) {
            if language == "console" {
                let is_guide = page.ends_with("README.md") || page.ends_with("http-api.md");
                assert!(is_guide, "`guides.rs` does not run {}", page.display());
                continue;
            }
            // `tests/citus` runs this recipe, and `docs/reindex.rs` the steps with variables.
            if snippet.contains("alter_distributed_table(") || snippet.contains("row(:key)") {
                continue;
            }
            unused.retain(|text| !snippet.contains(text));
            for (text, _) in NOT_RUN {
                snippet = snippet.replace(text, "");
            }
            let database = database_for(&server, &language, &snippet).await;
            snippet = snippet.replace("postgres://user:password@host/database", &database.url);
            snippet = snippet.replace(
                "user:password@host",
                &format!("postgres@127.0.0.1:{}", server.port),
            );
            let (command, input) = runner(&language, snippet);
            let output = run_in_shell(&server, &database, command, &input).await;
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success(),
                "{}:\n{input}\n{errors}",
                page.display()
            );
        }
    }
    assert!(unused.is_empty(), "no longer in the documents: {unused:?}");
}

#[tokio::test]
async fn a_command_between_the_words_fails_with_a_wrong_value() {
    let server = Server::start(&[]);
    let database = server.database().await;
    for (value, is_valid) in [("7d", true), ("banana", false), ("1h", false)] {
        let (command, input) = runner("arguments", format!("inboxd plan --retention {value}"));
        let output = run_in_shell(&server, &database, command, &input).await;
        assert_eq!(output.status.success(), is_valid, "{output:?}");
    }
}

#[test]
fn no_page_tells_anybody_to_disable_a_trigger() {
    for page in pages(false) {
        let text = std::fs::read_to_string(&page).unwrap().to_lowercase();
        assert!(!text.contains("disable trigger"), "{}", page.display());
    }
}
