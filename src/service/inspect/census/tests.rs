use std::ops::RangeInclusive;

use crate::service::{
    fixtures::*,
    inbox::{FunctionMarker, Parent, marker},
    inspect::Discovered,
};

const MODES: [fn() -> Facts; 2] = [Facts::guarded, Facts::by_message_id];
const NO_DAYS: RangeInclusive<u32> = RangeInclusive::new(1, 0);

/// The inboxes, and then the unusable tables with their defects.
fn summary(found: &Discovered) -> String {
    let inboxes = found.inboxes.iter().map(|inbox| inbox.name().name.clone());
    let unusable = found.unusable_tables.iter().map(|table| {
        let defect = format!("{:?}", table.defect).replace("Lookalike(", "");
        let kind = defect.split(['(', ')']).next().unwrap();
        format!("{} {kind}", table.name.name)
    });
    brief(inboxes.chain(unusable))
}

fn unmark(facts: &mut Facts) {
    facts.table.policy_comment = None;
    for partition in &mut facts.table.partition_relations {
        partition.comment = None;
    }
}

fn restore(facts: &mut Facts) {
    facts.table.table_version = "7:7".into();
}

/// A table with the policy, the triggers and the functions of the inbox, as from a dump. It has
/// taken the partitions of these days from the inbox.
fn copy_with_days(facts: &mut Facts, table: &str, days: RangeInclusive<u32>) -> Parent {
    let mut copy = Parent {
        oid: 0,
        table_version: "2:2".into(),
        name: name(table),
        partition_relations: Vec::new(),
        ..facts.table.clone()
    };
    for day in days {
        copy.partition_relations.push(facts.partition(day).clone());
        facts.drop_partition(day);
    }
    copy
}

#[test]
fn a_table_is_an_inbox_if_its_record_or_else_its_functions_say_so() {
    for mode in MODES {
        cases! {
            given facts = mode();
            check summary(&facts.discover());

            unchanged() => "inbox";
            facts.table.name = name("renamed") => "renamed";
            { facts.table.name = name("renamed"); facts.table.policy_comment = None } => "renamed";
            facts.table.partition_relations.clear() => "inbox";
            restore(&mut facts) => "inbox";
            { restore(&mut facts); facts.table.policy_comment = None } => "inbox";
            { restore(&mut facts); facts.table.name = name("other") }
                => "other PresentDays, inbox NoTable";
            facts.copy = None => "inbox";
            { facts.copy = None; facts.table.policy_comment = None } => "inbox";
            { facts.copy = None; facts.rows.clear(); facts.table.name = name("other") }
                => "other Copy";
            unmark(&mut facts) => "inbox NotManaged";
            { unmark(&mut facts); facts.copy = None } => "";
            facts.table.range_column = None => "inbox OtherPartitionKey";
        }
    }
}

#[test]
fn a_table_counts_only_if_it_is_known_or_its_owner_is_trusted() {
    cases! {
        given facts = Facts::guarded().with(|it| it.table.owner_may_use_control_schema = false);
        check summary(&facts.discover());

        restore(&mut facts) => "inbox";
        facts.table.name = name("renamed") => "renamed";
        facts.copy = None => "";
    }
}

#[test]
fn a_table_that_the_operator_names_must_exist() {
    let found = Facts::guarded().discover_beside(Vec::new(), &[name("inbox"), name("typo")]);
    assert_eq!(summary(&found), "inbox, typo NoTable");
}

#[test]
fn a_record_does_not_pass_to_a_table_whose_policy_has_another_id() {
    let mut facts = Facts::guarded().with(restore);
    facts.change_policy(|stored| stored.id = uuid::Uuid::max());
    let found = facts.discover();
    assert_eq!(found.inboxes[0].stored.id, uuid::Uuid::max());
    assert_eq!(found.superseded_records, [stored_policy().id]);
}

#[test]
fn another_table_is_reported_unless_it_has_only_past_days_and_no_triggers() {
    for mode in MODES {
        for (days, has_triggers, expected) in [
            (NO_DAYS, false, "inbox"),
            (NO_DAYS, true, "inbox, other Copy"),
            (18..=21, false, "inbox"),
            (18..=21, true, "inbox, other Copy"),
            (22..=22, false, "inbox, other PresentDays"),
            (18..=24, true, "inbox, other PresentDays"),
        ] {
            for has_record in [true, false] {
                let mut facts = mode();
                facts.copy.take_if(|_| !has_record);
                let mut other = copy_with_days(&mut facts, "other", days.clone());
                other.triggers.retain(|_| has_triggers);
                let found = facts.discover_beside(vec![other], &[]);
                assert_eq!(summary(&found), expected, "{days:?}");
            }
        }
    }
}

#[test]
fn a_table_that_has_a_former_name_is_reported_if_it_has_the_columns_of_the_key() {
    let facts = Facts::guarded().with(|facts| facts.table.name = name("renamed"));
    assert_eq!(brief(facts.inbox().former_names), "public.inbox");
    for (columns, expected) in [(1, "renamed, inbox FormerName"), (0, "renamed")] {
        let ordinary = Parent {
            name: name("inbox"),
            columns: facts.table.columns[..columns].to_vec(),
            ..Parent::default()
        };
        let found = facts.discover_beside(vec![ordinary], &[]);
        assert_eq!(summary(&found), expected);
    }
}

#[test]
fn functions_that_name_no_table_belong_to_the_only_table_after_which_they_are_named() {
    let mut facts = Facts::by_message_id().with(|facts| facts.copy = None);
    for function in &mut facts.objects().functions {
        let mut installed: FunctionMarker =
            marker::decode(function.comment.as_ref().unwrap()).unwrap();
        installed.table = None;
        function.comment = Some(marker::encode(&installed));
    }
    facts.rows.clear();
    for (table, expected) in [
        ("public.archive", "inbox, archive Copy"),
        ("attic.inbox", "inbox Copy, inbox Copy"),
    ] {
        let mut archive = copy_with_days(&mut facts.clone(), table, NO_DAYS);
        let comment = archive.policy_comment.as_mut().unwrap();
        *comment = comment.replace("public.inbox", table);
        let found = facts.discover_beside(vec![archive], &[]);
        assert_eq!(summary(&found), expected);
    }
}
