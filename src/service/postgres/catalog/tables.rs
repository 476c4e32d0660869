//! Reads the catalog's facts about tables, in one statement so that they share one snapshot.

use serde::Deserialize;
use serde_json::{Value, json};

use super::empty_tables;
use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::{Identifier, Parent, Publication, QualifiedName, Relation, RoleFacts},
    inspect::{Candidates, UnusableTable, has_other_day_function, publications_of},
    postgres::{Role, Session, sql, sql_file},
};

/// The combined result of the queries in [`read_tables`].
#[derive(Deserialize)]
struct Rows {
    /// Each is parsed separately, so that one table cannot hide the others.
    tables: Vec<Value>,
    detached: Vec<Relation>,
    publications: Vec<Publication>,
    roles: Vec<(u32, RoleFacts)>,
    exhausted_sequences: Vec<(u32, QualifiedName)>,
    keyless_copies: Vec<QualifiedName>,
}

/// A row of `unvalidated.sql`.
#[derive(Deserialize)]
pub(crate) struct Unvalidated {
    pub(crate) name: Identifier,
    /// `None` unless the constraint is a check.
    pub(crate) condition: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// The managed and the named tables, with all facts.
    All,
    /// Only the named tables, without their roles and sequences.
    OnlyNames,
}

/// Reads the tables with inboxd's comment or its triggers, and the tables in `names`.
pub(crate) async fn tables(session: &mut Session, names: &[QualifiedName]) -> Result<Candidates> {
    let mut candidates = read_tables(session, names, Extent::All).await?;
    // The server returns a function's current body, but its comment as of the query's snapshot.
    // During a concurrent run, an intact guard can therefore look damaged. So read the catalog
    // again until the guard's state stops changing.
    while candidates.tables.iter().any(has_other_day_function) {
        let again = read_tables(session, names, Extent::All).await?;
        let old_states = candidates.tables.iter().map(Parent::guard_state);
        let new_states = again.tables.iter().map(Parent::guard_state);
        if old_states.eq(new_states) {
            break;
        }
        candidates = again;
    }
    for table in &mut candidates.tables {
        empty_tables::find(session, table).await?;
    }
    Ok(candidates)
}

/// Reads one table, without the facts about roles and sequences that only health checks need.
pub(crate) async fn find_table(
    session: &mut Session,
    name: &QualifiedName,
) -> Result<Option<Parent>> {
    let mut found = read_tables(session, std::slice::from_ref(name), Extent::OnlyNames).await?;
    match found.unreadable.pop() {
        Some(UnusableTable { name, defect, .. }) => Err(Error::bug(format!("{name}: {defect}"))),
        None => Ok(found.tables.pop()),
    }
}

/// Like [`find_table`], but fails if the table does not exist. The error names a table that
/// differs only in case, or whose own name is the whole of `schema.table`.
pub(crate) async fn table(session: &mut Session, name: &QualifiedName) -> Result<Parent> {
    if let Some(table) = find_table(session, name).await? {
        return Ok(table);
    }
    let query = sql!(
        "select array(
           select format('%I.%I', nspname, relname)
           from pg_class join pg_namespace on pg_namespace.oid = relnamespace
           where relkind in ('r', 'p')
             and lower({name}) in (lower(nspname || '.' || relname), lower(relname))
         )",
        name = format!("{}.{}", name.schema, name.name),
    );
    let similar: Vec<QualifiedName> = session.fetch_value(&Role::Login, query).await?;
    Err(Error {
        hint: similar.first().map(format::quoting_hint),
        ..Error::new(ErrorKind::Refused, format!("there is no table {name}"))
    })
}

/// Reads the constraints of a table that are `not valid`.
pub(crate) async fn unvalidated(session: &mut Session, table: &Parent) -> Result<Vec<Unvalidated>> {
    let input = [("table", table.oid.to_string())];
    session
        .read_catalog(sql_file!("catalog/unvalidated"), &input)
        .await
}

/// Returns a cheap fingerprint of the catalog, which changes when the result of [`tables`] does.
pub(crate) async fn version(session: &mut Session, names: &[QualifiedName]) -> Result<Value> {
    let query = sql!(
        "select ({version}), (select sum(hashtext(used::text)) from ({sequences}) as used),
           (select sum(hashtext(name)) from ({copies}) as copy)",
        copies = sql!(sql_file!("catalog/keyless_copies")),
        version = sql!(sql_file!("catalog/version")),
        sequences = sql!(sql_file!("catalog/sequences")),
    );
    session
        .read_prepared(query, &[("names", names_as_json(names))])
        .await
}

async fn read_tables(
    session: &mut Session,
    names: &[QualifiedName],
    extent: Extent,
) -> Result<Candidates> {
    let query = sql!(
        "select *,
           array(select to_json(publication) from ({publications}) as publication) as publications,
           array(select json_build_array(parent, role) from ({roles}) as role where {all}) as roles,
           array(select json_build_array(parent, name) from ({sequences}) as used
             where {all} and is_exhausted) as exhausted_sequences,
           array(select name from ({copies}) as copy where {all}) as keyless_copies
         from ({tables}) as tables",
        tables = sql!(sql_file!("catalog/tables")),
        publications = sql!(sql_file!("catalog/publications")),
        roles = sql!(sql_file!("catalog/roles")),
        sequences = sql!(sql_file!("catalog/sequences")),
        copies = sql!(sql_file!("catalog/keyless_copies")),
        all = sql!("current_setting('inboxd.only_names') = 'off'"),
    );
    // The extent is a setting, so that a session has to plan the query only once.
    let only_names = match extent {
        Extent::All => "off",
        Extent::OnlyNames => "on",
    };
    let inputs = [
        ("names", names_as_json(names)),
        ("only_names", only_names.into()),
    ];
    let rows: Rows = session.read_prepared(query, &inputs).await?;
    Ok(rows.into_candidates())
}

impl Rows {
    fn into_candidates(mut self) -> Candidates {
        let (mut tables, mut unreadable) = (Vec::new(), Vec::new());
        for facts in &self.tables {
            match Parent::deserialize(facts) {
                Ok(mut table) => {
                    table.publications = publications_of(&table, &self.publications);
                    table.roles = take_rows_of(&mut self.roles, table.oid);
                    table.exhausted_sequences =
                        take_rows_of(&mut self.exhausted_sequences, table.oid);
                    tables.push(table);
                }
                Err(error) => unreadable.push(UnusableTable::unreadable(
                    QualifiedName::deserialize(&facts["name"]).unwrap_or_default(),
                    error.to_string(),
                )),
            }
        }
        Candidates {
            tables,
            unreadable,
            detached: self.detached,
            publications: self.publications,
            keyless_copies: self.keyless_copies,
        }
    }
}

/// Removes the rows of one table, and returns their values.
fn take_rows_of<T>(rows: &mut Vec<(u32, T)>, table: u32) -> Vec<T> {
    rows.extract_if(.., |(parent, _)| *parent == table)
        .map(|(_, value)| value)
        .collect()
}

/// Formats names as the catalog queries expect them: `[["public", "inbox"]]`.
fn names_as_json(names: &[QualifiedName]) -> String {
    let pairs = names.iter().map(|name| json!([name.schema, name.name]));
    Value::Array(pairs.collect()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_whose_facts_cannot_be_parsed_is_listed_instead_of_failing_the_query() {
        let rows = json!({
            "tables": [{ "name": "public.inbox", "oid": null }],
            "detached": [], "publications": [], "roles": [], "exhausted_sequences": [],
            "keyless_copies": [],
        });
        let found = Rows::deserialize(rows).unwrap().into_candidates();
        assert_eq!(found.unreadable[0].name, QualifiedName::default_inbox());
    }
}
