//! `init` creates no inbox under a name that a renamed inbox has had, until `unmanage` frees it.

use super::*;

const RENAME: &str = "alter table inbox rename to orders";
const UNMANAGE: &str = "`inboxd unmanage --inbox public.inbox`";

#[tokio::test]
async fn init_under_a_former_name_is_refused_until_the_name_is_given_up() {
    let move_it = "create schema shop; alter table inbox set schema shop";
    let rename_again = "alter table orders rename to events";
    // No run sees the last migration.
    for (mode, migrations, renamed) in [
        (GUARDED, &[RENAME][..], "public.orders"),
        (UUIDV7, &[move_it], "shop.inbox"),
        (GUARDED, &[RENAME, rename_again], "public.events"),
    ] {
        let scenario = Scenario::inbox_with(&[mode, "--ahead=1"]).await;
        for migration in migrations {
            scenario.run().await;
            scenario.app.execute(migration).await;
        }
        for init in [
            &["init", "--inbox=inbox"][..],
            &["init", "--inbox=inbox", "--dry-run"],
        ] {
            let refused = scenario.inboxd(init).run().await;
            refused.fails(1, &format!("renamed to {renamed}"));
            refused.fails(1, UNMANAGE);
        }

        let before = scenario.app.schema(&[]).await;
        scenario.ok(&["unmanage", "--inbox=inbox"]).await;
        assert_eq!(scenario.app.schema(&[]).await, before);

        scenario.ok(&["init", "--inbox=inbox", "--ahead=1"]).await;
        scenario.run().await;
        let duplicate = insert_id(later_message_id(0, 1)).replace("inbox", renamed);
        assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
        assert_takes_message(&scenario, "inbox", 0).await;
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
async fn a_configuration_with_the_former_name_creates_nothing_and_is_told_the_new_name() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.app.execute(RENAME).await;
    scenario.run().await;
    let with_old_name = |arguments| scenario.inboxd(arguments).env("INBOXD_TABLE", "inbox");

    with_old_name(&["init"]).run().await.fails(1, UNMANAGE);
    let service = with_old_name(&["serve", "--init"]).start();
    let status = service.wait_for_status("failing").await;
    let remedy = status["problems"][0]["remedy"].as_str().unwrap();
    assert!(
        remedy.contains("public.orders") && !remedy.contains("inboxd init"),
        "{remedy}"
    );

    let corrected = scenario.inboxd(&["init"]).env("INBOXD_TABLE", "orders");
    corrected.run().await.success();
    scenario.ok(&["init"]).await;
    assert!(!scenario.exists("public.inbox").await);
}
