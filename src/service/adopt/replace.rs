//! Plans the adoption of a table that does not have the shape of an inbox. A new partitioned table
//! takes its name, and the table becomes a partition of that.

use uuid::Uuid;

use super::{
    AdoptionRequest,
    baseline::Baseline,
    choose_key::{check_other_keys, choose_key},
    facts::{Definitions, Source},
    forecast::{Forecast, read_timetable},
    plan::{AdoptionPlan, check_control_schema, check_ids, plan_schema, require_usable_policy},
    predecessor::{Predecessor, Standing},
    refusals,
    report::{Finding, Readiness, Report},
    standby, stored_rows,
    switch::Switch,
    undo::Original,
    usage::Usage,
    warnings, worth,
};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{
        Day, Inbox, Key, Parent, PartitionBy, Policy, ReplicaIdentity, Settings, StoredPolicy,
    },
    postgres::{
        Session,
        catalog::{self, ServerState},
        ddl::{lock_limits::SHORT_LOCK_TIMEOUT, schemas},
    },
};

pub(super) async fn plan(
    request: &AdoptionRequest,
    session: &mut Session,
    table: &Parent,
    baseline: &Baseline,
) -> Result<AdoptionPlan> {
    let source = Source::read(session, table).await?;
    let mut report = Report::default();
    report.add(check_table(request, table, &source));
    report.add(check_control_schema(session, table).await?);
    let Some(key) = choose_key_unless_refused(request, table, &source, &mut report) else {
        return Ok(AdoptionPlan::without_steps(report, &source));
    };

    // An inbox that still exists can only be replaced by a table that stays in place.
    let predecessor = Standing::read(session, table).await?.predecessor;
    let predecessor = predecessor.as_ref().filter(|it| !it.is_replaced());
    let inherited = predecessor.map(Predecessor::policy);
    let request = &predecessor.map_or(request.clone(), |it| it.apply_to(request));
    let settings = new_inbox_settings(request, table, &source);
    let policy = inherited.unwrap_or_default();
    let mut inbox = describe_new_inbox(table, &source, key, policy, &settings);
    let other_planned_inboxes = &[];
    match schemas::choose(session, &mut inbox, &settings, other_planned_inboxes).await {
        Err(error) if error.kind == ErrorKind::Refused && source.progress.is_some() => {
            report.add([refusals::explain_lost_names(
                &error,
                &request.undo_command(),
            )]);
        }
        result => result?,
    }
    if let Some(predecessor) = predecessor {
        let finding = predecessor.check_condition(request, session, table).await?;
        if finding.is_some() {
            report.add(finding);
            return Ok(AdoptionPlan::without_steps(report, &source));
        }
    }
    report.add(check_ids(session, &inbox).await?);
    report.add(refusals::check_partition_names(&inbox, &source));
    if report.readiness == Readiness::Refused {
        return Ok(AdoptionPlan::without_steps(report, &source));
    }

    let server = catalog::server_state(session).await?;
    require_usable_policy(session, &inbox).await?;
    let mut steps = plan_schema(session, &inbox).await?;
    let original = Original::of_table(session, table, &source, &inbox.key).await?;
    let switch = Switch {
        table,
        inbox: &inbox,
        source: &source,
        baseline,
        retire_predecessor_sql: predecessor.map_or(Vec::new(), |it| it.retire_sql(&inbox)),
        definitions: Definitions::read(session, table).await?,
        record_original_sql: original.record_sql(&table.name),
        // Only the first step chooses the day, so the later ones need not read the table.
        has_rows: source.progress.is_some() || stored_rows::has_rows(session, table).await?,
        today: Day::containing(server.now),
        lock_timeout: request.lock_timeout,
    };
    steps.extend(switch.steps());

    add_warnings_and_notes(request, &mut report, &inbox, &source, &server);
    report.notes.extend(wraparound_notes(session, &inbox).await);
    let usage = Usage::read(session, table).await?;
    let adopted = switch.resulting_inbox();
    let timetable = read_timetable(session, &request.context, &adopted, server.now).await?;
    let mut consequences = predecessor.map_or(Vec::new(), |it| it.consequences(&inbox));
    consequences.extend(warnings::consequences(&inbox));

    Ok(AdoptionPlan {
        report,
        key: inbox.key.names(),
        bytes: source.bytes,
        consumer_change: warnings::consumer_change(&inbox),
        consequences,
        inherits_retention: predecessor.is_some_and(Predecessor::has_retention),
        watch: None,
        is_watched: false,
        cost_of_updates: (!source.is_updated()).then(|| warnings::cost_of_updates(&inbox)),
        forecast: Forecast::new(&adopted, &timetable, source.bytes, &usage, server.now),
        worth: worth::assess(&inbox, &source, &usage),
        steps,
    })
}

/// The findings that prevent replacing the table, whatever its key is.
fn check_table(request: &AdoptionRequest, table: &Parent, source: &Source) -> Vec<Finding> {
    // The other findings would be about Citus's own triggers, or about those of a former inbox.
    if let Some(refusal) =
        refusals::check_citus(table).or_else(|| refusals::check_uuidv7_inbox(table))
    {
        return vec![refusal];
    }
    let partition_by = request.settings.partition_by.unwrap_or_default();
    let mut found = refusals::check_table(table, source);
    found.extend(refusals::check_future_defects(table, partition_by));
    found.extend(refusals::check_partition_schema(
        table,
        source,
        &request.settings,
    ));
    if !request.are_subscribers_ready {
        found.extend(refusals::check_subscribers(source));
    }
    found
}

/// Chooses the key, and adds any finding about it to the report. Returns `None` if there is no
/// key, or if the report has a refusal for any reason.
fn choose_key_unless_refused(
    request: &AdoptionRequest,
    table: &Parent,
    source: &Source,
    report: &mut Report,
) -> Option<Key> {
    let key = match choose_key(table, source, &request.key, &request.invocation) {
        Ok(key) => key,
        Err(finding) => {
            report.add([finding]);
            return None;
        }
    };
    match request.settings.partition_by.unwrap_or_default() {
        PartitionBy::MessageId => report.add(refusals::check_uuid_key(&key, source)),
        PartitionBy::InboxDay => {
            report.add(refusals::check_published_identity(table, &key, source));
            report.add(check_other_keys(
                table,
                source,
                &key,
                request.accepts_differences,
            ));
        }
    }

    if report.readiness == Readiness::Refused {
        return None;
    }
    Some(key)
}

/// Returns the settings of the new inbox. An interrupted adoption keeps the partition schema
/// with which it has begun.
fn new_inbox_settings(request: &AdoptionRequest, table: &Parent, source: &Source) -> Settings {
    let mut settings = request.settings.clone();
    if let Some(function) = source.day_function(table) {
        settings.partition_schema = Some(function.schema);
    }
    settings
}

/// The inbox as it will be, with the old table as its only partition.
fn describe_new_inbox(
    table: &Parent,
    source: &Source,
    key: Key,
    policy: Policy,
    settings: &Settings,
) -> Inbox {
    let stored = StoredPolicy::new(Uuid::new_v4(), table.name.clone(), policy);
    let parent = Parent {
        // The new table starts without the old one's partitioning and unique keys.
        objects: None,
        range_column: None,
        unique_indexes: Vec::new(),
        partition_relations: Vec::new(),
        table_version: String::new(),
        ..table.clone()
    };
    let mut inbox = Inbox::planned(parent, key, stored, settings);

    // A UUIDv7 inbox keeps its key, but not a replica identity that names the key's index.
    if inbox.partition_by == PartitionBy::MessageId {
        inbox.parent.unique_indexes = table.unique_indexes.clone();
        if table.replica_identity == ReplicaIdentity::Index {
            inbox.parent.replica_identity = ReplicaIdentity::Default;
        }
    }

    // The policy is added to the comment that the column has already.
    if let Some(name) = &inbox.parent.range_column
        && let Some(column) = table.column(name)
    {
        inbox.parent.policy_comment = column.comment.clone();
    }

    let old = source.as_partition();
    inbox.stored.other_keys = inbox.key.other_indexes(&old).count();
    inbox.parent.partition_relations.push(old);
    inbox
}

fn add_warnings_and_notes(
    request: &AdoptionRequest,
    report: &mut Report,
    inbox: &Inbox,
    source: &Source,
    server: &ServerState,
) {
    report.add(warnings::check_usage(inbox, source));
    report.add(warnings::check_structure(inbox, source));
    report.add(warnings::check_lock_table(inbox, source, server));

    let undo = request.undo_command();
    let lock_timeout = request.context.lock_timeout.unwrap_or(SHORT_LOCK_TIMEOUT);
    report
        .notes
        .extend(warnings::notes(inbox, source, server, &undo, lock_timeout));
    report.notes.extend(standby::note(server));
}

/// Returns advice if the server is so busy that it would vacuum the partitions against wraparound.
async fn wraparound_notes(session: &mut Session, inbox: &Inbox) -> Vec<String> {
    let Some(wraparound) = catalog::recent_wraparound(session).await else {
        return Vec::new();
    };
    wraparound
        .advise([(inbox.name(), inbox.policy())].into_iter())
        .into_iter()
        .map(|advice| advice.text)
        .collect()
}
