//! `inboxd init`: creates the schema `inboxd` and new inboxes. If nothing is missing, it changes
//! nothing, so a deployment can repeat it at any time.

use serde::Serialize;
use uuid::Uuid;

use crate::service::{
    adopt::describe_former_saved_rows,
    error::{Error, ErrorKind, Result},
    health::problem_with_former_policy,
    inbox::{
        Day, Defect, GuardDefect, Identifier, Inbox, Parent, Partition, Policy, QualifiedName,
        Scope, Settings, StoredPolicy,
    },
    inspect::{Discovered, Remembered, UnusableTable, discover},
    postgres::{
        Role, Script, Session, Store, catalog, change_policy, citus,
        ddl::{default_table, grants, schemas},
        retries, run_lock, steps,
        store::{self, inboxes},
    },
    run::{Context, command::Command, control_schema},
};

/// How often a script is repeated if it does not get its lock.
const LOCK_RETRIES: usize = 4;

/// The SQL scripts that `inboxd init` runs for one inbox.
#[derive(Serialize)]
pub(crate) struct Setup {
    #[serde(skip)]
    pub(crate) inbox: Inbox,
    pub(crate) is_new: bool,
    pub(crate) scripts: Vec<Script>,
    /// What the run after `init` changes in the policy of an existing inbox.
    pub(crate) policy_change: Option<String>,
}

/// Sets up the inboxes and returns the new ones. The caller must then start a run, which creates
/// the future partitions, and stores the settings of existing inboxes. After a stop, it returns
/// only the inboxes that it has created so far.
pub(crate) async fn init(context: &Context) -> Result<Vec<Inbox>> {
    let mut session = context.database.connect().await?;
    if !run_lock::acquire_unless(&mut session, &context.stop).await? {
        return Ok(Vec::new());
    }
    let setups = plan(&mut session, context).await?;
    let tables: Vec<&Parent> = setups.iter().map(|setup| &setup.inbox.parent).collect();

    // `serve --init` skips a database that has the schema `inboxd`. So if all inboxes are new, the
    // schema is created only after the first of them, and a failed attempt is repeated.
    let mut awaits_first_inbox = !setups.is_empty() && setups.iter().all(|setup| setup.is_new);
    if !awaits_first_inbox {
        Store::install(&mut session, &tables).await?;
    }

    let mut created = Vec::new();
    for setup in &setups {
        if context.stop.is_cancelled() {
            break;
        }
        apply_setup(&mut session, setup).await?;
        if std::mem::take(&mut awaits_first_inbox) {
            Store::install(&mut session, &tables).await?;
        }
        if setup.is_new {
            record_creation(&mut session, context, &setup.inbox).await?;
            created.push(setup.inbox.clone());
        }
    }
    Ok(created)
}

async fn apply_setup(session: &mut Session, setup: &Setup) -> Result<()> {
    let inbox = &setup.inbox;
    let name = inbox.name();
    for script in &setup.scripts {
        retries::execute(session, script, &inbox.parent, LOCK_RETRIES)
            .await
            .map_err(|error| error.context(format!("could not set up {name}")))?;
    }
    Ok(())
}

async fn record_creation(session: &mut Session, context: &Context, inbox: &Inbox) -> Result<()> {
    let name = inbox.name();
    let event = context.event_sql(Some(name), format!("init {name}"));
    store::write(session, vec![inboxes::save_sql(inbox), event]).await
}

/// Plans the setup of existing and configured inboxes, or of `public.inbox` if there are none. It
/// skips an existing inbox if this session cannot `set role` to its owner.
pub(crate) async fn plan(session: &mut Session, context: &Context) -> Result<Vec<Setup>> {
    let today = catalog::today(session).await?;
    let own_inboxes = control_schema::own_tables(session).await?.inboxes;
    let own_inboxes: Vec<_> = own_inboxes.into_iter().map(|it| it.0.name).collect();
    let mut context = context.clone();
    let has_no_inbox = context.scope.named_tables().is_empty() && own_inboxes.is_empty();
    if has_no_inbox && !is_default_handed_back(session).await? {
        context.scope.add_table(QualifiedName::default_inbox());
    }
    let scope = &context.scope;
    let found = find_inboxes(session, &context, own_inboxes).await?;

    let mut setups = Vec::new();
    for inbox in &found.inboxes {
        if inbox.parent.owner.is_available && needs_update(inbox, scope) {
            setups.push(plan_update(session, inbox, scope, today).await?);
        }
    }
    // A configured table that does not exist yet is among the unusable ones.
    for table in &found.unusable_tables {
        if scope.named_tables().contains(&table.name) {
            require_missing(table, &context)?;
            let settings = scope.settings_for(&table.name);
            let mut inbox = describe_new_inbox(session, table, &settings, today).await?;
            schemas::choose(session, &mut inbox, &settings, &partition_prefixes(&setups)).await?;
            setups.push(plan_creation(session, inbox, &settings, today).await?);
        }
    }
    Ok(setups)
}

/// Whether both `public.inbox` and the schema `inboxd` exist. In a database without inboxes, this
/// is the state after `inboxd unmanage` or an undo. An operator has decided that, so the `init` of
/// the next deployment must not fail because of this table.
async fn is_default_handed_back(session: &mut Session) -> Result<bool> {
    if !has_control_schema(session).await? {
        return Ok(false);
    }
    let table = catalog::find_table(session, &QualifiedName::default_inbox()).await?;
    Ok(table.is_some())
}

/// Whether the schema `inboxd` exists and is complete.
pub(crate) async fn has_control_schema(session: &mut Session) -> Result<bool> {
    Ok(Store::open_if_present(session).await?.is_some())
}

/// Finds all inboxes, including those outside the scope. Works even without the schema `inboxd`.
async fn find_inboxes(
    session: &mut Session,
    context: &Context,
    own_inboxes: Vec<QualifiedName>,
) -> Result<Discovered> {
    let all_inboxes = None;
    let context = context.clone().limited_to(all_inboxes);
    match context.observe(session).await {
        Ok(observation) => Ok(Discovered {
            inboxes: observation.inboxes,
            unusable_tables: observation.unusable_tables,
            ..Discovered::default()
        }),
        Err(error) if error.kind == ErrorKind::NotInitialized => {
            let mut names = context.scope.named_tables();
            names.extend(own_inboxes);
            let now = catalog::server_state(session).await?.now;
            let candidates = catalog::tables(session, &names).await?;
            let nothing_stored = Remembered::default();
            Ok(discover(
                candidates,
                nothing_stored,
                &names,
                &context.scope,
                now,
            ))
        }
        Err(error) => Err(error),
    }
}

/// Whether `init` updates this inbox. A renamed inbox is updated even outside the scope, because
/// its guard may be of 0.8, and would then search a new table with the old name.
fn needs_update(inbox: &Inbox, scope: &Scope) -> bool {
    let is_renamed = inbox
        .guard_defects()
        .any(|defect| *defect == GuardDefect::Renamed);
    scope.includes(inbox.name()) || is_renamed
}

/// Plans the setup of an existing inbox: a missing schema, the guard after a rename, and the
/// consumers' grants. A change of the policy is only described, because the next run stores it.
async fn plan_update(
    session: &mut Session,
    inbox: &Inbox,
    scope: &Scope,
    today: Day,
) -> Result<Setup> {
    let mut policy_change = None;
    // A renamed inbox can be outside the scope, and the settings do not apply to it then.
    if scope.includes(inbox.name()) {
        let settings = scope.settings_for(inbox.name());
        change_policy::check_fixed_settings(inbox, &settings)?;
        policy_change = settings
            .apply_to(inbox.policy())
            .differences_from(inbox.policy());
    }

    let mut scripts = Vec::new();
    scripts.extend(schemas::create_for_inbox_sql(session, inbox).await?);
    // Any other defect of the guard is left to the run that follows.
    let is_only_renamed = inbox.guard_defects().eq([&GuardDefect::Renamed]);
    if is_only_renamed {
        scripts.push(steps::repair_guard_sql(inbox, today));
    }
    scripts.extend(consumer_grants_sql(inbox, scope));

    Ok(Setup {
        inbox: inbox.clone(),
        is_new: false,
        scripts,
        policy_change,
    })
}

/// The scripts that grant the consumer roles their privileges again. Roles that the settings remove
/// are skipped, because they may no longer exist.
fn consumer_grants_sql(inbox: &Inbox, scope: &Scope) -> Vec<Script> {
    let new_policy = scope.settings_for(inbox.name()).apply_to(inbox.policy());
    let mut scripts = Vec::new();
    for role in &inbox.policy().consumer_roles {
        if new_policy.consumer_roles.contains(role) {
            let owner = Role::owner(&inbox.parent.owner);
            let grant = grants::grant_to_consumer_sql(inbox.name(), role);
            scripts.push(Script::transaction(owner, vec![grant]));
        }
    }
    scripts
}

/// `init` creates a table only if it does not exist, and if no inbox has had its name. Any other
/// table needs an adoption.
fn require_missing(table: &UnusableTable, context: &Context) -> Result<()> {
    let UnusableTable { name, defect, .. } = table;
    let inboxd = Command::for_database(&context.database);
    let hint = match defect {
        Defect::NoTable => return Ok(()),
        Defect::Renamed(_) => problem_with_former_policy(table, &inboxd)
            .remedy
            .unwrap_or_default(),
        _ if defect.is_other_version() => "Run `inboxd status` to see the remedy".into(),
        _ => format!(
            "To check whether the table can be converted into an inbox, run {}",
            inboxd.with("adopt --dry-run").with_inbox(name)
        ),
    };
    Err(Error::refused(format!("{name}: {defect}"), hint))
}

/// The prefixes of the partitions' names that these setups use.
fn partition_prefixes(setups: &[Setup]) -> Vec<QualifiedName> {
    setups
        .iter()
        .map(|setup| setup.inbox.object_names().prefix)
        .collect()
}

/// Describes an inbox to create. One that was dropped gets its old policy back, and today counts
/// as lost.
async fn describe_new_inbox(
    session: &mut Session,
    missing: &UnusableTable,
    settings: &Settings,
    today: Day,
) -> Result<Inbox> {
    let name = &missing.name;
    let stored = match &missing.record {
        Some(dropped) => dropped.inherited(),
        None => StoredPolicy::new(Uuid::new_v4(), name.clone(), Policy::default()),
    };
    let owner = choose_owner(session, name).await?;

    let mut inbox = Inbox::with_default_table(stored, settings, owner);
    inbox.parent.citus = citus::check_new_table(session, name).await?;
    // The table does not exist yet, so only the publications of the whole database are read.
    inbox.parent.publications = catalog::tables(session, &[]).await?.publications;
    if missing.record.is_some() {
        let partition = inbox.object_names().partition(today);
        inbox
            .partitions
            .push(Partition::gone(partition, today.into()));
    }
    Ok(inbox)
}

/// Chooses the owner of a new inbox. It prefers the owner of the schema `inboxd` to the connected
/// role, so that the service can maintain a table that a DBA creates.
async fn choose_owner(session: &mut Session, table: &QualifiedName) -> Result<Identifier> {
    let store = Store::open_if_present(session).await?;
    let schema_owner = store.and_then(|store| store.owner());
    if let Some(owner) = schema_owner
        && catalog::may_create_in(session, &owner, &table.schema).await?
    {
        return Ok(owner);
    }
    Ok(session.backend.login.default_role.clone())
}

async fn plan_creation(
    session: &mut Session,
    inbox: Inbox,
    settings: &Settings,
    today: Day,
) -> Result<Setup> {
    catalog::require_roles(session, &inbox.policy().consumer_roles).await?;
    for text in describe_former_saved_rows(session, &inbox.parent).await? {
        tracing::warn!("{text}");
    }

    let mut scripts = Vec::new();
    scripts.extend(schemas::create_for_inbox_sql(session, &inbox).await?);
    scripts.push(default_table::create_sql(&inbox, settings, today));
    Ok(Setup {
        inbox,
        is_new: true,
        scripts,
        policy_change: None,
    })
}
