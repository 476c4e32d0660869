//! The facts of a healthy inbox, and [`cases!`], for the tests that need no database.
//!
//! It is noon on 22 December 2026, and a day is given by its number in that month. The inbox has
//! the days 18 to 24, a retention of 3 days, 2 days ahead and a removal delay of 24 hours. So day
//! 18 has been expired since midnight, and no step is due.

use std::{collections::BTreeSet, fmt::Display, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};
use serde_json::json;
use uuid::Uuid;

use super::{
    inbox::*,
    inspect::{self, Candidates, Discovered, FixedFunction, Record, Remembered},
    plan::{self, Conditions, Step},
};

pub(crate) const HOUR: Duration = Duration::from_secs(3600);
pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);

const TABLE_VERSION: &str = "1:1";
const GUARD_CHECKSUM: &str = "0123abcd volatile definer";

/// A table of cases, `change => expected result;`. Each case starts from a new given value.
macro_rules! cases {
    (
        given $name:ident = $given:expr;
        check $result:expr;
        $($change:expr => $expected:expr;)+
    ) => {$(
        #[allow(unused_mut, clippy::field_reassign_with_default)]
        {
            let mut $name = $given;
            $change;
            assert_eq!($result, $expected, "after {}", stringify!($change));
        }
    )+};
}
pub(crate) use cases;

/// The change of a case that checks the given value itself.
pub(crate) fn unchanged() {}

/// All that a run knows about a database with one inbox.
#[derive(Debug, Clone)]
pub(crate) struct Facts {
    pub(crate) table: Parent,
    pub(crate) detached: Vec<Relation>,
    /// The partitions as the last run recorded them.
    pub(crate) rows: Vec<PartitionRow>,
    /// The policy as the last run recorded it.
    pub(crate) copy: Option<StoredPolicy>,
    pub(crate) conditions: Conditions,
    /// The configuration of the process.
    pub(crate) scope: Scope,
}

impl Facts {
    /// An inbox that is partitioned by `inbox_day`, with the days before 22 in its filter.
    pub(crate) fn guarded() -> Self {
        let mut facts = Self::with_partitions("inbox_day");
        facts.table.columns.push(Column {
            default: Some("days.inbox_day()".into()),
            ..column("inbox_day", "date")
        });
        facts.table.triggers.extend(Trigger::of_guard(&names()));
        facts.table.key_trigger_columns = vec![id("message_id")];

        let objects = facts.objects();
        objects.latest_day = Some(day(22).number());
        objects.relations = vec![sequence(), filter_table()];
        objects.functions.extend([
            function("guard", GUARD_CHECKSUM),
            function("day", &inspect::day_checksum(OpenDays::default())),
            fixed_function(FixedFunction::KeepKey, "inbox_day"),
        ]);
        facts.function("day").all_may_execute = true;
        facts.function("day").others_may_execute = true;

        let table = &mut facts.table;
        table.guard_version = Some("1".into());
        table.attachments = table.partition_relations.iter().map(attachment).collect();
        let versions: Vec<_> = table
            .attachments
            .iter()
            .map(|partition| &partition.version)
            .collect();
        let record = json!({ "table_version": table.table_version, "attachments": versions });
        facts.function("day").comment = Some(marker::encode(&record));

        facts.store_guard(&guard_state());
        facts
    }

    /// An inbox that is partitioned by the time in its UUIDv7.
    pub(crate) fn by_message_id() -> Self {
        let mut facts = Self::with_partitions("message_id");
        facts.table.unique_indexes = vec![primary_key(&name("inbox"))];
        for partition in &mut facts.table.partition_relations {
            let day = partition.range().unwrap().day().unwrap();
            let from = first_uuid(day.start());
            let to = first_uuid(day.end());
            partition.bound = Some(format!("FOR VALUES FROM ('{from}') TO ('{to}')").into());
        }
        facts
    }

    /// The facts that both kinds of inbox share, with partitions for the days 18 to 24.
    fn with_partitions(range_column: &str) -> Self {
        let partitions: Vec<_> = (18..=24).map(partition).collect();
        let table = Parent {
            oid: 1,
            table_version: TABLE_VERSION.into(),
            name: name("inbox"),
            owner: Owner {
                name: id("owner"),
                is_available: true,
            },
            owner_may_create: true,
            owner_may_use_control_schema: true,
            database: id("shop"),
            server_version: 150_004,
            range_column: Some(id(range_column)),
            policy_comment: Some(stored_policy().to_comment(None)),
            columns: vec![column("message_id", "uuid"), column("consumer", "text")],
            grants: vec![grant("consumers", "SELECT"), grant("consumers", "INSERT")],
            roles: roles(),
            triggers: Trigger::of_ctid_check(&names()).into(),
            objects: Some(objects_of_every_inbox(range_column)),
            descendants: partitions.iter().map(descendant).collect(),
            partition_relations: partitions,
            ..Parent::default()
        };

        Self {
            rows: table.partition_relations.iter().map(row).collect(),
            table,
            detached: Vec::new(),
            copy: Some(stored_policy()),
            conditions: Conditions::at(at(22, 12)),
            scope: Scope::default(),
        }
    }

    /// These facts after a change, as the start of further cases.
    pub(crate) fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    // What follows from the facts.

    pub(crate) fn discover(&self) -> Discovered {
        self.discover_beside(Vec::new(), &[])
    }

    /// Discovers the inbox in a database with further tables, of which an operator has named some.
    pub(crate) fn discover_beside(
        &self,
        mut tables: Vec<Parent>,
        named: &[QualifiedName],
    ) -> Discovered {
        tables.push(self.table.clone());
        let candidates = Candidates {
            tables,
            detached: self.detached.clone(),
            ..Candidates::default()
        };
        let record = |copy: &StoredPolicy| Record {
            stored: copy.clone(),
            table_version: Some(TABLE_VERSION.into()),
            former_names: BTreeSet::new(),
        };
        let remembered = Remembered {
            records: self.copy.iter().map(record).collect(),
            partitions: [(stored_policy().id, self.rows.clone())].into(),
            ..Remembered::default()
        };
        inspect::discover(
            candidates,
            remembered,
            named,
            &self.scope,
            self.conditions.now,
        )
    }

    pub(crate) fn inbox(&self) -> Inbox {
        self.discover().inboxes.remove(0)
    }

    pub(crate) fn defects(&self) -> Vec<Defect> {
        self.inbox().defects
    }

    pub(crate) fn steps(&self) -> Vec<Step> {
        plan::plan(&self.inbox(), self.conditions)
    }

    /// The steps that are due, such as `create 25, open the upcoming partitions`.
    pub(crate) fn plan(&self) -> String {
        brief(self.steps())
    }

    pub(crate) fn reasons(&self) -> String {
        brief(self.steps().iter().map(|step| &step.reason))
    }

    // The parts of the facts, for a case to change.

    /// The partition of a day, whether it is attached or detached.
    pub(crate) fn partition(&mut self, number: u32) -> &mut Relation {
        let mut all = self
            .table
            .partition_relations
            .iter_mut()
            .chain(&mut self.detached);
        all.find(|partition| partition.name == partition_name(number))
            .unwrap()
    }

    pub(crate) fn descendant(&mut self, number: u32) -> &mut Descendant {
        let mut all = self.table.descendants.iter_mut();
        all.find(|partition| partition.name == partition_name(number))
            .unwrap()
    }

    pub(crate) fn row(&mut self, number: u32) -> &mut PartitionRow {
        let mut all = self.rows.iter_mut();
        all.find(|row| row.name == partition_name(number)).unwrap()
    }

    pub(crate) fn column(&mut self, name: &str) -> &mut Column {
        let mut all = self.table.columns.iter_mut();
        all.find(|column| column.name.0 == name).unwrap()
    }

    pub(crate) fn trigger(&mut self, name: &str) -> &mut Trigger {
        let mut all = self.table.triggers.iter_mut();
        all.find(|trigger| trigger.name.0 == name).unwrap()
    }

    /// `owner`, the group `consumers`, or its member `billing`.
    pub(crate) fn role(&mut self, name: &str) -> &mut RoleFacts {
        let mut all = self.table.roles.iter_mut();
        all.find(|role| role.name.0 == name).unwrap()
    }

    pub(crate) fn objects(&mut self) -> &mut OwnObjects {
        self.table.objects.as_mut().unwrap()
    }

    pub(crate) fn function(&mut self, suffix: &str) -> &mut Function {
        let mut all = self.objects().functions.iter_mut();
        all.find(|function| function.name == ours(suffix)).unwrap()
    }

    pub(crate) fn sequence(&mut self) -> &mut Relation {
        &mut self.objects().relations[0]
    }

    pub(crate) fn filter_table(&mut self) -> &mut Relation {
        &mut self.objects().relations[1]
    }

    // Changes that touch several facts.

    pub(crate) fn change_policy(&mut self, change: impl FnOnce(&mut StoredPolicy)) {
        let mut stored = self.table.stored_policy().unwrap();
        change(&mut stored);
        self.table.policy_comment = Some(stored.to_comment(None));
    }

    pub(crate) fn configure_retention(&mut self, days: u32) {
        self.scope.settings.push(retention(days));
    }

    /// Changes the guard's state as a run would, so that the guard has no defect.
    pub(crate) fn change_guard(&mut self, change: impl FnOnce(&mut GuardState)) {
        let mut state = self.table.guard_state().unwrap();
        change(&mut state);
        self.store_guard(&state);
    }

    /// Writes the state into the guard's comment, and gives the day function a matching checksum.
    fn store_guard(&mut self, state: &GuardState) {
        let checksum = inspect::day_checksum(state.open);
        self.function("day").checksum = function("day", &checksum).checksum;
        let state = GuardState {
            day_checksum: checksum,
            ..state.clone()
        };
        self.function("guard").comment = Some(marker::encode(&state));
    }

    /// Attaches a table with rows for this day by hand, in the place of any other.
    pub(crate) fn attach(&mut self, number: u32) -> &mut Attachment {
        let partition = partition(number);
        self.drop_partition(number);
        self.table.attachments.push(Attachment {
            version: format!("{}:2/2", partition.oid),
            guard_version: Some("2".into()),
            ..attachment(&partition)
        });
        self.table.partition_relations.push(partition);
        self.table.attachments.last_mut().unwrap()
    }

    pub(crate) fn detach(&mut self, number: u32) {
        let mut partition = self.partition(number).clone();
        partition.bound = None;
        self.drop_partition(number);
        self.detached.push(partition);
    }

    pub(crate) fn drop_partition(&mut self, number: u32) {
        let name = partition_name(number);
        self.table
            .partition_relations
            .retain(|partition| partition.name != name);
        self.table
            .descendants
            .retain(|partition| partition.name != name);
        self.table
            .attachments
            .retain(|partition| partition.name != name);
    }

    pub(crate) fn truncate(&mut self, number: u32) {
        self.partition(number).comment = Some(PartitionMarker::damaged().to_comment());
    }

    pub(crate) fn hold(&mut self, number: u32) {
        let marker = PartitionMarker {
            holds: [(day(number), "an audit".into())].into(),
            ..PartitionMarker::default()
        };
        self.partition(number).comment = Some(marker.to_comment());
    }

    /// Makes partition 18 the user's original table, which `adopt` has attached from `MINVALUE`.
    pub(crate) fn adopt(&mut self) -> &mut Relation {
        self.row(18).range.from = Bound::Min;
        let adopted = self.partition(18);
        adopted.bound = Some("FOR VALUES FROM (MINVALUE) TO ('2026-12-19')".into());
        adopted
    }

    /// Gives each partition a new oid and a new attachment, as a restore of a dump does.
    pub(crate) fn restore(&mut self) {
        for partition in self
            .table
            .partition_relations
            .iter_mut()
            .chain(&mut self.detached)
        {
            partition.oid += 1000;
        }
        self.table.table_version = "1001:1".into();
        self.table.attachments = self
            .table
            .partition_relations
            .iter()
            .map(attachment)
            .collect();
    }

    /// Adds a publication that lists the inbox, with `publish_via_partition_root`.
    pub(crate) fn publish(&mut self) -> &mut Publication {
        self.table.publications = vec![Publication {
            name: id("feed"),
            is_for_all_tables: false,
            is_via_root: true,
            omits_deletes: false,
            tables: vec![self.table.oid],
            tables_with_column_list: Vec::new(),
            schemas: Vec::new(),
        }];
        &mut self.table.publications[0]
    }
}

/// Joins texts with commas. It leaves out the inbox's name, and shortens a partition's to its
/// number.
pub(crate) fn brief(texts: impl IntoIterator<Item = impl Display>) -> String {
    let texts: Vec<_> = texts.into_iter().map(|text| text.to_string()).collect();
    texts
        .join(", ")
        .replace("days.inbox_2026_12_", "")
        .replace(" of public.inbox", "")
        .replace(" for public.inbox", "")
}

pub(crate) fn day(number: u32) -> Day {
    format!("2026-12-{number:02}").parse().unwrap()
}

/// The full hour on a day of December 2026, in UTC.
pub(crate) fn at(number: u32, hour: i64) -> DateTime<Utc> {
    day(number).start() + TimeDelta::hours(hour)
}

/// Settings that have only a retention.
pub(crate) fn retention(days: u32) -> Settings {
    Settings {
        retention: Some(days * DAY),
        ..Settings::default()
    }
}

pub(crate) fn id(name: &str) -> Identifier {
    Identifier(name.into())
}

pub(crate) fn name(text: &str) -> QualifiedName {
    text.parse().unwrap()
}

/// The name of one of inboxd's objects, such as `days.inbox_guard`.
pub(crate) fn ours(suffix: &str) -> QualifiedName {
    name(&format!("days.inbox_{suffix}"))
}

pub(crate) fn partition_name(number: u32) -> QualifiedName {
    ours(&format!("2026_12_{number:02}"))
}

pub(crate) fn column(column: &str, kind: &str) -> Column {
    Column {
        name: id(column),
        base_type: name(&format!("pg_catalog.{kind}")),
        is_not_null: true,
        ..Column::default()
    }
}

/// A plain unique index, which is named after its columns.
pub(crate) fn unique(table: &QualifiedName, columns: &[&str]) -> Index {
    Index {
        columns: columns.iter().map(|column| id(column)).collect(),
        is_valid: true,
        origin: TableObject::new(table, &id(&columns.join("_"))),
        ..Index::default()
    }
}

pub(crate) fn grant(role: &str, privilege: &str) -> Grant {
    Grant {
        role: id(role),
        privilege: privilege.into(),
        bypasses_row_security: false,
    }
}

/// A user's trigger with the name `audit`, defined in words such as `before insert row`.
pub(crate) fn trigger(definition: &str) -> Trigger {
    let bits_of_tgtype = ["row", "before", "insert", "delete", "update", "truncate"];
    let mut kind = 0;
    for (bit, word) in bits_of_tgtype.iter().enumerate() {
        if definition.contains(word) {
            kind |= 1 << bit;
        }
    }

    let facts = json!({
        "name": "audit",
        "function": "public.audit",
        "kind": kind,
        "is_enabled": !definition.contains("disabled"),
        "fires_always": false,
        "has_condition": false,
        "is_for_other_columns": definition.contains("update of"),
    });
    serde_json::from_value(facts).unwrap()
}

pub(crate) fn stored_policy() -> StoredPolicy {
    let policy = Policy {
        retention: Some(3 * DAY),
        ahead: 2,
        consumer_roles: vec![id("consumers")],
        partition_schema: id("days"),
        ..Policy::default()
    };
    StoredPolicy {
        key: vec![id("message_id")],
        logins: [(id("consumers"), id("billing"))].into(),
        ..StoredPolicy::new(Uuid::from_u128(1), name("inbox"), policy)
    }
}

/// A day's partition as a run creates it.
pub(crate) fn partition(number: u32) -> Relation {
    let from = day(number);
    let to = from.plus(1);
    // Any oid will do that differs from those of the inbox and of the other partitions.
    let oid = 100 + number;
    Relation {
        oid,
        bound: Some(format!("FOR VALUES FROM ('{from}') TO ('{to}')").into()),
        unique_indexes: vec![primary_key(&partition_name(number))],
        triggers: vec![Trigger::of_partition_changes(&names())],
        ..relation(partition_name(number))
    }
}

fn names() -> ObjectNames {
    ObjectNames {
        prefix: name("days.inbox"),
    }
}

fn primary_key(table: &QualifiedName) -> Index {
    Index {
        is_primary: true,
        ..unique(table, &["message_id"])
    }
}

/// One of inboxd's tables or sequences, with its marker and the usual privileges.
fn relation(name: QualifiedName) -> Relation {
    Relation {
        name,
        owner: id("owner"),
        comment: Some(MARKER.into()),
        grants: vec![grant("consumers", "SELECT")],
        ..Relation::default()
    }
}

fn sequence() -> Relation {
    Relation {
        limits: Some([1, i64::MAX]),
        ..relation(ours("latest"))
    }
}

fn filter_table() -> Relation {
    let columns = inspect::FILTER_COLUMNS.map(|(name, kind)| (id(name), kind.into()));
    Relation {
        columns: columns.into(),
        triggers: vec![Trigger::of_filter_changes(&names())],
        ..relation(ours("filter_1"))
    }
}

fn objects_of_every_inbox(range_column: &str) -> OwnObjects {
    OwnObjects {
        names: names(),
        functions: vec![
            fixed_function(FixedFunction::CheckCtid, range_column),
            fixed_function(FixedFunction::NoteChange, range_column),
        ],
        ..OwnObjects::default()
    }
}

fn fixed_function(fixed: FixedFunction, range_column: &str) -> Function {
    let installed = fixed.marker(&Parent {
        name: name("inbox"),
        range_column: Some(id(range_column)),
        ..Parent::default()
    });
    Function {
        name: fixed.name(&names()),
        comment: Some(marker::encode(&installed)),
        ..function("", &installed.checksum)
    }
}

/// A function whose body and attributes match a stored checksum.
fn function(suffix: &str, stored_checksum: &str) -> Function {
    let (checksum, attributes) = stored_checksum.split_once(' ').unwrap();
    Function {
        name: ours(suffix),
        owner: id("owner"),
        comment: None,
        checksum: checksum.into(),
        attributes: attributes.into(),
        owner_may_execute: true,
        all_may_execute: false,
        others_may_execute: false,
    }
}

/// The guard's state on day 22: the earlier days are closed, and are in the filter.
fn guard_state() -> GuardState {
    let filter = Filter {
        number: 1,
        until: day(22),
        table_version: Some("1:1".into()),
        ..Filter::default()
    };
    GuardState {
        signature: "public.inbox (message_id) of (pg_catalog.uuid) in days, format 1".into(),
        checksum: GUARD_CHECKSUM.into(),
        open: OpenDays {
            first_open: day(22),
            last_day: day(24),
        },
        known_days: (21..=24).map(day).collect(),
        filter: Some(filter),
        closings: (19..=22)
            .map(|number| (day(number), at(number, 0)))
            .collect(),
        ..GuardState::new(0, day(22))
    }
}

fn attachment(partition: &Relation) -> Attachment {
    Attachment {
        oid: partition.oid,
        name: partition.name.clone(),
        partition: partition.oid,
        version: format!("{}:1/1", partition.oid),
        guard_version: Some("1".into()),
        ..Attachment::default()
    }
}

fn descendant(partition: &Relation) -> Descendant {
    Descendant {
        name: partition.name.clone(),
        has_messages: true,
        has_row_security: false,
        has_policies: false,
        replica_identity: ReplicaIdentity::Default,
        has_identity_index: true,
    }
}

/// The partition's row in `inboxd.partitions`.
fn row(partition: &Relation) -> PartitionRow {
    PartitionRow {
        name: partition.name.clone(),
        table_oid: partition.oid,
        range: partition.range().unwrap(),
        expiry: None,
        is_removing: false,
    }
}

fn roles() -> Vec<RoleFacts> {
    let owner = RoleFacts {
        name: id("owner"),
        login_obstacles: Vec::new(),
        inheritance: Inheritance::On,
        may_connect: true,
        may_use_schema: true,
        may_insert: true,
        may_select: true,
        closed_sequences: Vec::new(),
        is_under_row_security: false,
        insert_policies: Vec::new(),
        groups: Vec::new(),
        settings: Vec::new(),
    };
    let consumers = RoleFacts {
        name: id("consumers"),
        login_obstacles: vec![LoginObstacle::NoLogin],
        ..owner.clone()
    };
    let billing = RoleFacts {
        name: id("billing"),
        groups: vec![id("consumers")],
        ..owner.clone()
    };
    vec![owner, consumers, billing]
}
