//! Plans and printed SQL: they match what a run does.

use super::*;

#[tokio::test]
async fn plan_as_sql_leaves_the_same_catalog_as_a_run() {
    let catalog = "
        select string_agg(concat_ws(' ',
            relname, pg_get_expr(relpartbound, child.oid), reloptions, relacl,
            obj_description(child.oid), pg_get_userbyid(relowner),
            array(select pg_get_constraintdef(oid) from pg_constraint where conrelid = child.oid),
            array(select tgname from pg_trigger where tgrelid = child.oid),
            query_to_xml('select count(*) from ' || relname, false, true, '')
        ), ';' order by relname)
        from pg_class child where relname like 'inbox_2%' and relkind = 'r'";
    let mut catalogs = Vec::new();
    for by_hand in [true, false] {
        let scenario = Scenario::first_day_due().await;
        if by_hand {
            let sql = scenario.ok(&["plan", "--sql"]).await.stdout;
            scenario.admin.psql(&sql).await.unwrap();
        } else {
            scenario.run().await;
        }
        catalogs.push(scenario.app.value::<String>(catalog).await);
    }
    assert_eq!(catalogs[0].split(';').count(), 17, "{}", catalogs[0]);
    assert_eq!(catalogs[0], catalogs[1]);
}

#[tokio::test]
async fn a_service_that_only_reports_needs_no_rights_on_the_inbox_and_has_the_sql_for_its_owner() {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(8);
    scenario.run().await;
    scenario.skip_days(41);
    scenario.live_days(1).await;
    drop_day(&scenario.app, 3).await;
    let role = "create role reporter login;
                grant insert on inbox to reporter;
                grant usage on schema inboxd to reporter;
                grant all on all tables in schema inboxd to reporter";
    scenario.admin.execute(role).await;
    let config = "[[inbox]]\ntable = 'inbox'\nmaintenance = 'report'\nremoval_delay = '0s'";
    let service = scenario
        .inboxd_as("reporter", &["serve"])
        .config(config)
        .start();
    let status = eventually("the status", async || service.status().await);
    let problems = status.await["problems"].as_array().unwrap().clone();
    let titles: Vec<_> = problems.iter().map(|problem| &problem["title"]).collect();
    assert_eq!(
        titles,
        [
            "inbox: no partition for Fri 23 Apr",
            "inbox: 8 expired days can be removed"
        ]
    );
    for problem in &problems {
        scenario
            .admin
            .psql(problem["sql"].as_str().unwrap())
            .await
            .unwrap();
    }
    scenario
        .inboxd(&["status"])
        .config(config)
        .run()
        .await
        .success();
}

#[tokio::test]
async fn plan_shows_the_days_to_come() {
    let database = inbox().await;
    let steps = run(&database, &["plan", "--days", "30", "--json"])
        .await
        .success()
        .json();
    let count = |action| {
        steps
            .as_array()
            .unwrap()
            .iter()
            .filter(|step| step["action"] == action)
            .count()
    };
    assert_eq!(count("create"), 30);
    // The first day expires after 1 + 7 days, and is removed a day later.
    assert_eq!((count("detach"), count("drop")), (22, 22));
    assert!(
        run(&database, &["plan", "--days", "1"])
            .await
            .success()
            .stdout
            .contains("create inboxd_partitions.inbox_")
    );
}

#[tokio::test]
async fn the_sql_of_a_dry_run_makes_an_empty_inbox() {
    let scenario = Scenario::empty().await;
    let before = scenario.admin.schema(&[]).await;
    let sql = scenario.ok(&["init", "--dry-run"]).await.stdout;
    assert_eq!(scenario.admin.schema(&[]).await, before);
    scenario.admin.psql(&sql).await.unwrap();
    scenario.run().await;
    assert_eq!(
        scenario
            .app
            .value::<i64>("select count(*) from inbox")
            .await,
        0
    );
    assert_eq!(scenario.deliver(1).await, Ok(1));
}
