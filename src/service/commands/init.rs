//! `inboxd init`: creates the schema `inboxd` and new inboxes. If nothing is missing, it changes
//! nothing, so a deployment can repeat it at any time.

use serde::Serialize;
use uuid::Uuid;

use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::{Day, Identifier, Partition, Policy, QualifiedName, Scope, StoredPolicy},
    inspect::{Defect, GuardDefect, Inbox, Parent, Remembered, UnusableTable, discover},
    postgres::{
        Role, Script, Session, Store, advisory_locks, catalog, citus,
        ddl::{default_table, grants, schemas},
        retries, steps,
        store::{self, inboxes},
    },
    run::{Context, control_schema},
};

const LOCK_RETRIES: usize = 4;

/// The SQL scripts that `inboxd init` runs for one inbox.
#[derive(Serialize)]
pub(crate) struct Setup {
    #[serde(skip)]
    pub(crate) inbox: Inbox,
    pub(crate) is_new: bool,
    pub(crate) scripts: Vec<Script>,
}

/// Sets up the inboxes and returns the new ones. The caller must start a run to create future days.
pub(crate) async fn init(context: &Context) -> Result<Vec<QualifiedName>> {
    let (session, stop) = (&mut context.database.connect().await?, &context.stop);
    let mut created = Vec::new();
    if !advisory_locks::acquire_run_lock_unless(session, stop).await? {
        return Ok(created);
    }
    let setups = plan(session, context).await?;
    let tables: Vec<&Parent> = setups.iter().map(|setup| &setup.inbox.parent).collect();
    Store::install(session, &tables).await?;
    for setup in setups.iter().take_while(|_| !stop.is_cancelled()) {
        let inbox = &setup.inbox;
        for script in &setup.scripts {
            let result = retries::execute(session, script, &inbox.parent, LOCK_RETRIES).await;
            result.map_err(|error| error.context(format!("set up {}", inbox.name())))?;
        }
        if setup.is_new {
            let name = inbox.name();
            let event = context.event(Some(name), format!("init {name}"));
            store::write(session, vec![inboxes::save(&inbox.stored), event]).await?;
            created.push(inbox.name().clone());
        }
    }
    Ok(created)
}

/// Plans the setup of existing and configured inboxes, or of `public.inbox` if there are none.
pub(crate) async fn plan(session: &mut Session, context: &Context) -> Result<Vec<Setup>> {
    let today = catalog::today(session).await?;
    let mut context = context.clone();
    let own_inboxes = control_schema::own_inboxes(session).await?;
    if context.scope.named_tables().is_empty() && own_inboxes.is_empty() {
        context.scope.add_table(QualifiedName::default_inbox());
    }
    let scope = &context.scope.clone();
    let (existing, unusable_tables) = find_inboxes(session, context, own_inboxes).await?;
    let mut setups = Vec::<Setup>::new();
    for inbox in existing
        .iter()
        .filter(|inbox| inbox.parent.owner.is_available)
    {
        // Always update a renamed inbox, or its guard would search a new table with the old name.
        if scope.includes(inbox.name())
            || inbox
                .guard_defects()
                .any(|found| *found == GuardDefect::Renamed)
        {
            setups.push(update(session, inbox.clone(), today).await?);
        }
    }
    let named = scope.named_tables();
    for UnusableTable { name, defect } in unusable_tables
        .into_iter()
        .filter(|unusable| named.contains(&unusable.name))
    {
        if defect != Defect::NoTable {
            return Err(Error::refused(
                format!("{name}: {defect}"),
                format!("See `inboxd adopt --dry-run {}`", format::inbox_flag(&name)),
            ));
        }
        let planned = setups.iter().map(|other| other.inbox.object_names().prefix);
        let planned = Vec::from_iter(planned);
        let inbox = describe_new(session, name, scope, &existing, &planned, today).await?;
        let mut scripts = Vec::from_iter(schemas::create_for(session, &inbox).await?);
        scripts.push(default_table::create(&inbox, today));
        setups.push(Setup {
            inbox,
            is_new: true,
            scripts,
        });
    }
    Ok(setups)
}

/// Finds all inboxes, including those outside the scope. Works even without the schema `inboxd`.
async fn find_inboxes(
    session: &mut Session,
    context: Context,
    own_inboxes: Vec<Parent>,
) -> Result<(Vec<Inbox>, Vec<UnusableTable>)> {
    let context = context.limited_to(None);
    match context.observe(session).await {
        Err(error) if error.kind == ErrorKind::NotInitialized => {
            let mut scope = context.scope;
            own_inboxes
                .into_iter()
                .for_each(|table| scope.add_table(table.name));
            let now = catalog::server_state(session).await?.now;
            let candidates = catalog::tables(session, &scope.named_tables()).await?;
            Ok(discover(candidates, Remembered::default(), &scope, now))
        }
        result => result.map(|observation| (observation.inboxes, observation.unusable_tables)),
    }
}

async fn update(session: &mut Session, inbox: Inbox, today: Day) -> Result<Setup> {
    let mut scripts = Vec::from_iter(schemas::create_for(session, &inbox).await?);
    if inbox.guard_defects().eq([&GuardDefect::Renamed]) {
        scripts.push(steps::guard_repair_script(&inbox, today));
    }
    for role in &inbox.policy().consumer_roles {
        let grant = grants::grant_to_consumer(inbox.name(), role);
        scripts.push(Script::transaction(
            Role::owner(&inbox.parent.owner),
            vec![grant],
        ));
    }
    Ok(Setup {
        inbox,
        is_new: false,
        scripts,
    })
}

/// Describes an inbox to create. One that was dropped gets its old policy back. If possible, its
/// owner is the owner of the schema `inboxd`, so that the service can maintain what a DBA creates.
async fn describe_new(
    session: &mut Session,
    name: QualifiedName,
    scope: &Scope,
    existing: &[Inbox],
    planned: &[QualifiedName],
    today: Day,
) -> Result<Inbox> {
    let (usual_owner, known): (Option<Identifier>, _) = match Store::open(session).await {
        Ok(mut store) => (store.owner(), store.inboxes().await?),
        Err(_) => (None, Vec::new()),
    };
    let is_dropped = |known: &StoredPolicy| {
        known.table == name && existing.iter().all(|inbox| inbox.stored.id != known.id)
    };
    let stored = known.into_iter().find(is_dropped);
    let was_dropped = stored.is_some();
    let mut stored = stored
        .unwrap_or_else(|| StoredPolicy::new(Uuid::new_v4(), name.clone(), Policy::default()));
    // Do not grant privileges to roles from the saved policy, because other roles can edit it.
    stored.policy.consumer_roles.clear();
    let owner = match usual_owner {
        Some(owner) if catalog::may_create_in(session, &owner, &name.schema).await? => owner,
        _ => session.backend.login.default_role.clone(),
    };
    let mut inbox = Inbox::with_default_table(stored, scope.settings_for(&name), owner);
    inbox.parent.citus = citus::of_new_table(session, &name).await?;
    schemas::choose(session, &mut inbox, planned).await?;
    inbox.parent.publications = catalog::tables(session, &[]).await?.publications;
    let lost = Partition::gone(inbox.object_names().partition(today), today.into());
    inbox.partitions.extend(was_dropped.then_some(lost));
    Ok(inbox)
}
