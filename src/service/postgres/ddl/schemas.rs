//! Creates inboxd's schemas, and checks that the names for a new inbox's objects are not taken.

use serde::Deserialize;
use uuid::Uuid;

use super::grants;
use crate::service::{
    error::{Error, Result},
    inbox::{Identifier, Inbox, Policy, QualifiedName, Settings},
    postgres::{Role, Script, Session, Sql, advisory_locks::NAMES_LOCK, sql, sql_file},
};

const CHOOSE_ANOTHER: &str = "Choose another schema for the partitions with --partition-schema";

/// The most partition schemas that inboxd makes for the inboxes of one schema.
const MAX_SCHEMAS: u32 = 100;

#[derive(Deserialize)]
struct Privileges {
    database: Identifier,
    /// Whether the owner may use the schema and create in it. `None` if the schema does not exist.
    owner_may_use: Option<bool>,
    /// Whether the owner may create a schema in the database.
    owner_may_create: bool,
    /// Whether the login role may create a schema in the database.
    login_may_create: bool,
}

async fn read_privileges(
    session: &mut Session,
    schema: &Identifier,
    owner: &Identifier,
) -> Result<Privileges> {
    let query = sql!(
        "select current_database() as database,
           (select has_schema_privilege({owner}, oid, 'create')
              and has_schema_privilege({owner}, oid, 'usage')
            from pg_namespace where nspname = {schema}) as owner_may_use,
           has_database_privilege({owner}, current_database(), 'create') as owner_may_create,
           has_database_privilege(current_database(), 'create') as login_may_create",
        owner = owner.as_literal(),
        schema = schema.as_literal(),
    );
    session.fetch_one(&Role::Login, query).await
}

/// Returns a script that creates the schema for `owner`, or `None` if a usable one exists. Fails if
/// the owner may not use the existing schema, or if neither it nor the login role may create one.
pub(crate) async fn create_sql(
    session: &mut Session,
    schema: &Identifier,
    owner: &Identifier,
) -> Result<Option<Script>> {
    let privileges = read_privileges(session, schema, owner).await?;
    let role = match privileges.owner_may_use {
        Some(true) => return Ok(None),
        Some(false) => {
            let message = format!(
                "the role {owner} has no permission to create objects in the schema {schema}"
            );
            return Err(Error::refused(message, CHOOSE_ANOTHER));
        }
        None if privileges.owner_may_create => Role::Owner(owner.clone()),
        None if privileges.login_may_create => Role::Login,
        None => {
            let name = privileges.database;
            let grant = sql!("grant create on database {name} to {owner}", name, owner);
            let message =
                format!("the role {owner} has no permission to create the schema {schema}");
            return Err(Error::refused(message, format!("Run `{grant}`")));
        }
    };

    let create = sql!(
        "create schema if not exists {schema} authorization {owner}",
        schema,
        owner
    );
    let statements = vec![create, grants::revoke_all_on_schema_sql(schema)];
    Ok(Some(Script::transaction(role, statements)))
}

/// Returns a script that creates the schema for an inbox's partitions, if it is missing.
pub(crate) async fn create_for_inbox_sql(
    session: &mut Session,
    inbox: &Inbox,
) -> Result<Option<Script>> {
    let schema = Identifier(inbox.object_names().prefix.schema);
    create_sql(session, &schema, &inbox.parent.owner.name).await
}

/// Sets the partition schema in a new inbox's policy, and fails if its names are taken there.
///
/// Unless a setting names a schema, it is `inboxd_partitions`. If that schema is not usable, the
/// inbox `sales.inbox` gets `inboxd_partitions_sales`, or else `inboxd_partitions_sales_2` and so
/// on. `planned` has the prefixes of other inboxes that do not exist yet.
pub(crate) async fn choose(
    session: &mut Session,
    inbox: &mut Inbox,
    settings: &Settings,
    planned: &[QualifiedName],
) -> Result<()> {
    let schema = inbox.name().schema.clone();
    let numbered = (2..=MAX_SCHEMAS).map(|number| format!("{schema}_{number}"));
    for suffix in [schema.clone()].into_iter().chain(numbered) {
        if settings.partition_schema.is_some() || is_usable(session, inbox, planned).await? {
            break;
        }
        inbox.stored.policy.partition_schema = dedicated_schema_name(&suffix);
    }
    if planned.contains(&inbox.object_names().prefix) {
        let message = format!(
            "another inbox has the same table name as {}, so their partitions would have the same \
             names",
            inbox.name()
        );
        return Err(Error::refused(message, CHOOSE_ANOTHER));
    }
    require_free_names(session, inbox).await
}

/// Whether the inbox can keep its partitions in the schema that its policy names. The owner must
/// have access to that schema, and no other inbox may use the same object names there.
async fn is_usable(
    session: &mut Session,
    inbox: &Inbox,
    planned: &[QualifiedName],
) -> Result<bool> {
    let prefix = inbox.object_names().prefix;
    let schema = Identifier(prefix.schema.clone());
    let privileges = read_privileges(session, &schema, &inbox.parent.owner.name).await?;
    if privileges.owner_may_use == Some(false) || planned.contains(&prefix) {
        return Ok(false);
    }
    Ok(find_table_using_names(session, inbox).await?.is_none())
}

/// The schema for the partitions of the inboxes in `table_schema`. It ends in a hash if the name
/// would be too long, or not a valid setting.
fn dedicated_schema_name(table_schema: &str) -> Identifier {
    // A name has at most 63 bytes, and `inboxd_partitions_` takes 18.
    const MAX_SUFFIX_BYTES: usize = 45;
    let usual = Policy::default().partition_schema.0;
    if table_schema.len() > MAX_SUFFIX_BYTES || table_schema.contains(['=', '/']) {
        let hash = Uuid::new_v5(&Uuid::nil(), table_schema.as_bytes());
        Identifier(format!("{usual}_{}", hash.simple()))
    } else {
        Identifier(format!("{usual}_{table_schema}"))
    }
}

/// Finds another table that uses the names that a new inbox needs.
async fn find_table_using_names(session: &mut Session, inbox: &Inbox) -> Result<Option<String>> {
    #[derive(Deserialize)]
    struct Row {
        name: Option<String>,
    }

    let inputs = inputs_of_names_query(inbox);
    let rows: Vec<Row> = session
        .read_catalog(sql_file!("catalog/names_in_use"), &inputs)
        .await?;
    Ok(rows.into_iter().next().and_then(|row| row.name))
}

fn inputs_of_names_query(inbox: &Inbox) -> [(&'static str, String); 3] {
    [
        ("table", inbox.name().quoted()),
        ("schema", inbox.object_names().prefix.schema),
        ("owner", inbox.parent.owner.name.0.clone()),
    ]
}

/// Returns the statement that begins the creation of an inbox's objects. It fails if another table
/// has taken their names since [`choose`], and keeps others from taking them until the commit.
pub(crate) fn take_names_sql(inbox: &Inbox) -> Sql {
    sql!(
        sql_file!("partitions/take_names"),
        inputs = Sql::settings(&inputs_of_names_query(inbox)),
        names_in_use = sql!(sql_file!("catalog/names_in_use")),
        lock = NAMES_LOCK,
        inbox = inbox.name().to_string(),
    )
}

async fn require_free_names(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let Some(other) = find_table_using_names(session, inbox).await? else {
        return Ok(());
    };
    let name = inbox.name();
    let schema = inbox.object_names().prefix.schema;
    let message = format!(
        "{other} already uses names in the schema {schema} that {name} needs for its \
         partitions, indexes or functions"
    );
    Err(Error::refused(message, CHOOSE_ANOTHER))
}

/// If somebody has dropped all of inboxd's objects for an inbox, recreates their schema if needed.
pub(crate) async fn restore_if_dropped(session: &mut Session, inbox: &Inbox) -> Result<()> {
    if inbox.parent.objects.is_some() {
        return Ok(());
    }

    require_free_names(session, inbox).await?;
    if let Some(create) = create_for_inbox_sql(session, inbox).await? {
        session.execute(&create).await?;
    }
    Ok(())
}
