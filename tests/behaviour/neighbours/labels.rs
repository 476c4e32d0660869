//! Neither an adoption nor an undo loses a security label, such as a masking rule.

use crate::support::scenario::Scenario;

const ADOPT: [&str; 3] = ["adopt", "--inbox=inbox", "--yes"];

/// `security label` needs a provider, and PostgreSQL has only one for SELinux. So this writes the
/// catalog's row, for an object that is given as its catalog, its oid and the number of its column.
async fn label(scenario: &Scenario, object: &str) {
    let insert = format!(
        "insert into pg_seclabel (classoid, objoid, objsubid, provider, label)
         values ({object}, 'anon', 'MASKED WITH VALUE NULL')"
    );
    scenario.admin.execute(&insert).await;
}

const TOPIC: &str = "'pg_class'::regclass, 'inbox'::regclass, 2";

#[tokio::test]
async fn a_table_is_adopted_only_once_its_labels_are_gone() {
    let columns = "message_id uuid primary key, topic text, id int generated always as identity";
    for rest in ["", "partition by range (message_id)"] {
        let scenario = Scenario::empty().await;
        let tables = format!("create table inbox ({columns}) {rest}; create table other ()");
        scenario.app.execute(&tables).await;
        let objects = [
            (TOPIC, "column public.inbox.topic"),
            (
                "'pg_class'::regclass, 'inbox'::regclass, 0",
                "table public.inbox",
            ),
            (
                "'pg_type'::regclass, 'inbox'::regtype, 0",
                "type public.inbox",
            ),
            (
                "'pg_class'::regclass, 'inbox_id_seq'::regclass, 0",
                "sequence public.inbox_id_seq",
            ),
        ];
        for (object, _) in objects {
            label(&scenario, object).await;
        }

        let before = scenario.admin.objects().await;
        let refusal = scenario.inboxd(&ADOPT).run().await;
        for (_, name) in objects {
            refusal.fails(1, &format!("`security label for anon on {name} is null`"));
        }
        assert_eq!(scenario.admin.objects().await, before);

        scenario.admin.execute("delete from pg_seclabel").await;
        label(&scenario, "'pg_class'::regclass, 'other'::regclass, 0").await;
        scenario.ok(&ADOPT).await;
    }
}

#[tokio::test]
async fn a_label_stops_neither_an_inbox_nor_an_undo_that_accepts_its_loss() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    label(&scenario, TOPIC).await;
    scenario.ok(&ADOPT).await;

    let undo = ["adopt", "--inbox=inbox", "--undo", "--accept-differences"];
    let refusal = scenario.inboxd(&undo[..3]).run().await;
    refusal.fails(1, "the security label of the column topic");
    scenario.ok(&undo).await;
    assert!(scenario.admin.is_inbox_ordinary().await);
}
