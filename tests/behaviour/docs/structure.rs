//! The rules of ARCHITECTURE.md about the shape of the code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use crate::support::scenario::Scenario;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Each may use only those before it.
const LAYERS: [&str; 11] = [
    "inbox", "inspect", "plan", "postgres", "history", "run", "health", "config", "adopt",
    "commands", "server",
];

/// The files with this extension in a folder and below it, or the one file of that name.
fn files(path: &str, extension: &str) -> Vec<PathBuf> {
    let (mut open, mut found) = (vec![Path::new(ROOT).join(path)], Vec::new());
    open.push(open[0].with_extension(extension));
    while let Some(path) = open.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => open.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) if path.exists() && path.extension() == Some(extension.as_ref()) => {
                found.push(path)
            }
            Err(_) => {}
        }
    }
    assert!(!found.is_empty(), "{path}");
    found
}

#[test]
fn a_folder_uses_only_the_folders_below_it() {
    for (index, layer) in LAYERS.iter().enumerate() {
        for file in files(&format!("src/service/{layer}"), "rs") {
            let code = fs::read_to_string(&file).unwrap();
            for upper in LAYERS[index + 1..].iter().chain(&["cli"]) {
                // rustfmt indents the first level of `use crate::service::{…}` by four spaces.
                let imports = code.split("use crate::service::{").skip(1);
                let is_imported = imports
                    .filter_map(|rest| rest.split(';').next())
                    .any(|list| {
                        let first_level = list
                            .lines()
                            .map(|line| line.strip_prefix("    ").unwrap_or(line));
                        let mut paths = first_level
                            .filter(|line| !line.starts_with(' '))
                            .flat_map(|line| line.split('{').next().unwrap().split(", "));
                        paths.any(|path| path.split([':', ',', '}']).next() == Some(upper))
                    });
                let is_named = [":", ";"]
                    .iter()
                    .any(|end| code.contains(&format!("crate::service::{upper}{end}")));
                assert!(!is_imported && !is_named, "{file:?} uses {upper}");
            }
        }
    }
}

/// A path from the root of the crate, such as `["consumer", "error", "Error"]`.
type ItemPath = Vec<String>;

/// What a module imports with its unindented `use` statements, which leaves out those of its tests.
fn imports(module: &[String], code: &str) -> Vec<ItemPath> {
    let mut paths = Vec::new();
    for (start, _) in code.match_indices("use ") {
        let before = code[..start].rsplit('\n').next().unwrap();
        if !before.is_empty() && !before.starts_with("pub") {
            continue;
        }
        let tree = code[start + "use ".len()..].split(';').next().unwrap();
        let mut prefixes = vec![module.to_vec()];
        for piece in tree.split_inclusive(['{', ',', '}']) {
            let mut path = prefixes.last().unwrap().clone();
            let names = piece.trim_end_matches(['{', ',', '}']).trim();
            for name in names.split(' ').next().unwrap().split("::") {
                match name {
                    "crate" => path.clear(),
                    "super" => path.truncate(path.len() - 1),
                    "self" | "" => {}
                    _ => path.push(name.to_owned()),
                }
            }
            if piece.ends_with('{') {
                prefixes.push(path);
            } else if !names.is_empty() {
                paths.push(path);
            }
            if piece.ends_with('}') {
                prefixes.pop();
            }
        }
    }
    paths
}

/// The module that defines an item, behind any re-exports.
fn origin<'a>(modules: &'a BTreeMap<ItemPath, Vec<ItemPath>>, item: &'a [String]) -> &'a [String] {
    let mut module = item;
    while !modules.contains_key(module) {
        module = &module[..module.len() - 1];
    }
    let is_reexport = |path: &&ItemPath| *path != item && path.last() == item.get(module.len());
    match modules[module].iter().find(is_reexport) {
        Some(path) => origin(modules, path),
        None => module,
    }
}

/// A file may import from the modules that contain it, because it is a part of them.
#[test]
fn no_files_import_each_other_in_a_circle() {
    let mut modules = BTreeMap::new();
    for file in files("src", "rs") {
        let path = file.strip_prefix(ROOT).unwrap().with_extension("");
        let names = path.iter().map(|name| name.to_str().unwrap().to_owned());
        let module: ItemPath = names
            .filter(|name| !["src", "lib", "mod"].contains(&name.as_str()))
            .collect();
        let items = imports(&module, &fs::read_to_string(&file).unwrap());
        modules.insert(module, items);
    }

    let mut graph = BTreeMap::new();
    for (module, items) in &modules {
        let origins = items.iter().map(|item| origin(&modules, item));
        let others = origins.filter(|origin| !module.starts_with(origin));
        graph.insert(module.as_slice(), Vec::from_iter(others));
    }
    assert!(graph.values().flatten().count() > modules.len());

    let mut in_circle = Vec::new();
    for (module, imported) in &graph {
        let (mut open, mut reached) = (imported.clone(), BTreeSet::new());
        while let Some(next) = open.pop() {
            if reached.insert(next) {
                open.extend(&graph[next]);
            }
        }
        if reached.contains(module) {
            in_circle.push(module.join("::"));
        }
    }
    assert!(in_circle.is_empty(), "{in_circle:#?}");
}

#[test]
fn only_postgres_and_adopt_build_the_sql_of_the_service() {
    for file in files("src", "rs") {
        let may_build =
            ["postgres", "adopt"].map(|folder| Path::new(ROOT).join("src/service").join(folder));
        let builds = fs::read_to_string(&file).unwrap().contains("sql!(");
        assert!(
            !builds || may_build.iter().any(|folder| file.starts_with(folder)),
            "{file:?}"
        );
    }
}

/// A database in another encoding than UTF-8 can refuse any other character, even in a comment.
/// The health checks and the runs store their texts in the history.
#[test]
fn our_sql_and_the_texts_that_we_store_are_ascii() {
    let mut sources = [files("sql", "sql"), files("migrations", "sql")].concat();
    for layer in LAYERS
        .iter()
        .filter(|layer| !["config", "server"].contains(layer))
    {
        sources.extend(files(&format!("src/service/{layer}"), "rs"));
    }
    // These have texts that are only printed, or only test data.
    let exempt = [
        "warnings.rs",
        "breaking_statements.rs",
        "commands/wording.rs",
        "store/events.rs",
        "tests.rs",
    ];
    sources.retain(|file| !exempt.iter().any(|name| file.ends_with(name)));

    for file in sources {
        let text = fs::read_to_string(&file).unwrap();
        let code = text.lines().take_while(|line| *line != "mod tests {");
        let mut lines = code.filter(|line| !line.trim_start().starts_with("//"));
        assert_eq!(lines.find(|line| !line.is_ascii()), None, "{file:?}");
    }
}

#[tokio::test]
async fn each_catalog_query_runs_in_psql_as_it_stands() {
    let scenario = Scenario::inbox().await;
    for file in files("sql/catalog", "sql") {
        let result = scenario.app.psql(&fs::read_to_string(&file).unwrap()).await;
        assert!(result.is_ok(), "{file:?}: {result:?}");
    }
}

/// PostgreSQL 19 added the column `attnum` to `pg_stats`, which made that name ambiguous. Here each
/// view gains every word of the query as a column, with a type that no operator accepts.
#[tokio::test]
async fn no_catalog_query_breaks_when_a_system_view_gains_a_column() {
    let scenario = Scenario::inbox().await;
    let mut failures = Vec::new();
    for file in files("sql/catalog", "sql") {
        let query = fs::read_to_string(&file).unwrap();
        let script = format!(
            r"create temporary table words as
                select distinct word[1]::name
                from regexp_matches($query${query}$query$, '\m[a-z]\w*', 'g') as word;
              select format('create temporary view %I as select %s from pg_catalog.%1$I', relname,
                string_agg(case
                  when attname is null then format('null::point as %I', word)
                  when atttypid = 'anyarray'::regtype then format('%I::text', word)
                  else quote_ident(word)
                end, ', '))
              from pg_class
              join words on word <> relname
              left join pg_attribute on attrelid = pg_class.oid and attname = word
              where relkind = 'v' and relnamespace = 'pg_catalog'::regnamespace
                and relname in (table words)
              group by relname \gexec
              {query}"
        );
        if let Err(error) = scenario.admin.psql(&script).await {
            failures.push(format!("{}: {error}", file.display()));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
