//! The database refuses the updates and deletes that would go wrong on an inbox.

use crate::support::{
    consumer::code,
    scenario::{Scenario, UUIDV7, attempt, attempt_on, commit, insert, message_id},
};

/// Messages 1 to 20 of yesterday with the topic `old`, and 21 to 40 of today.
async fn two_days(flags: &[&str]) -> Scenario {
    let scenario = Scenario::inbox_with(flags).await;
    scenario
        .app
        .execute(&Vec::from_iter((2..=20).map(insert)).join(";"))
        .await;
    scenario.app.execute("update inbox set topic = 'old'").await;
    scenario.app.execute("vacuum full inbox").await;
    scenario.live_days(1).await;
    let today = "insert into inbox select ('01a405'|| lpad(to_hex(n), 26, '0'))::uuid, 'new'
                 from generate_series(21, 40) as n";
    scenario.app.execute(today).await;
    scenario
}

const OLD: &str = "select ctid from inbox where topic = 'old' limit 5";

/// Creates the table `mine`. An insert into it fires a trigger that runs the statement. With the
/// timing `initially deferred`, that happens at the commit.
fn create_trigger_sql(timing: &str, statement: &str) -> String {
    format!(
        "create temporary table mine ();
         create function pg_temp.fire() returns trigger language plpgsql
             as $fire$ begin {statement}; return null; end $fire$;
         create constraint trigger fire after insert on mine {timing}
             for each row execute function pg_temp.fire()"
    )
}

/// Runs a statement in a trigger of the application, at the depth of the guard's own statements.
fn in_trigger(statement: &str) -> String {
    let trigger = create_trigger_sql("initially immediate", statement);
    format!("{trigger}; insert into mine default values")
}

#[tokio::test]
async fn a_statement_by_ctid_alone_is_refused_however_it_is_sent() {
    let delete = format!("delete from inbox where ctid in ({OLD})");
    for kind in ["--partition-by=inbox_day", "--partition-by=message_id"] {
        let scenario = two_days(&[kind]).await;
        for statement in [
            delete.clone(),
            format!("UPDATE public.Inbox SET topic = '' WHERE CTID = ANY (ARRAY({OLD}))"),
            format!("with old as ({OLD}) delete from inbox i using old where i.ctid = old.ctid"),
            "delete from inbox where ctid = '(0,9)'".into(),
            r#"alter schema public rename to "my shop";
                delete from"my shop" . "inbox" where ctid < '(0,9)'"#
                .into(),
            format!("{delete} -- no tableoid"),
            format!("select tableoid from inbox; {delete}"),
            format!("set session_replication_role = replica; {delete}"),
            format!("set inboxd.guarded = 1; {delete}"),
            format!("do $$ begin {delete}; end $$"),
            in_trigger(&delete),
            format!("do $$ begin execute replace($x${delete}$x$, 'x', 'x'); end $$"),
            format!(
                "do $$ declare r int; begin for r in {delete} returning 1 loop end loop; end $$"
            ),
            format!("prepare clean as {delete}\0execute clean"),
            format!("create procedure a() language plpgsql as $$ begin {delete}; end $$\0call a()"),
            format!("create function b() returns void language sql as $$ {delete} $$\0select b()"),
            format!("create procedure c() begin atomic {delete}; end\0call c()"),
        ] {
            let mut session = scenario.admin.connect().await;
            let mut result = Ok(0);
            for part in statement.split('\0') {
                result = attempt_on(&mut session, part).await;
            }
            assert_eq!(result, Err("IX006".into()), "{statement}");
        }
        let error = scenario.app.psql(&delete).await.unwrap_err();
        assert!(error.contains("where (tableoid, ctid) in"), "{error}");
    }
}

#[tokio::test]
async fn a_condition_on_inbox_day_does_not_excuse_a_statement_by_ctid_that_spans_partitions() {
    let delete = format!("delete from inbox where ctid in ({OLD}) and inbox_day is not null");
    let scenario = two_days(&[]).await;
    assert_eq!(attempt(&scenario.app, &delete).await, Err("IX006".into()));

    // In a UUIDv7 inbox, a column of that name says nothing about a row's partition.
    let scenario = two_days(&[UUIDV7]).await;
    let add = "alter table inbox add inbox_day date default current_date";
    scenario.app.execute(add).await;
    assert_eq!(attempt(&scenario.app, &delete).await, Err("IX006".into()));
}

#[tokio::test]
async fn a_statement_by_ctid_works_while_only_one_partition_has_rows() {
    let scenario = Scenario::inbox().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    let delete = "delete from inbox where ctid in (select ctid from inbox)";
    assert_eq!(attempt(&scenario.app, delete).await, Ok(2));
}

#[tokio::test]
async fn the_check_of_an_update_runs_no_function_of_another_role_and_keeps_the_search_path() {
    let scenario = Scenario::inbox().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    let overload = "create function public.lower(name) returns text language plpgsql
        as $$ begin raise 'called'; end $$";
    scenario.admin.execute(overload).await;
    // Each statement counts two rows. The second needs the caller's search path.
    let statements = "update inbox set topic = 'done'; table inbox";
    assert_eq!(attempt(&scenario.app, statements).await, Ok(4));
}

#[tokio::test]
async fn a_statement_that_only_mentions_ctid_or_stays_within_a_partition_works() {
    let scenario = two_days(&[]).await;
    let duplicates = format!(
        "insert into inbox values ('{}', 'update inbox by ctid'), ('{}', '')
         on conflict do nothing",
        message_id(1),
        message_id(2)
    );
    for (statement, rows) in [
        (&*duplicates, 0),
        (
            "delete from inbox where message_id in (select message_id from inbox order by ctid)",
            40,
        ),
        ("update inbox set topic = '' returning ctid", 40),
        (
            "delete from inbox where ctid > '(0,0)' and inbox_day < current_date",
            20,
        ),
        (
            "create table t ();
             with gone as (delete from t where ctid = '(0,1)') delete from inbox",
            40,
        ),
        ("update inbox set topic = 'it''s a ctid' /* ctid */", 40),
        (
            r"update inbox set topic = e'it\'s a ctid' || $$ ctid $$",
            40,
        ),
        (
            "delete from inbox where (tableoid, ctid) in (select tableoid, ctid from inbox)",
            40,
        ),
        (
            "delete from inbox where inbox_day = current_date and ctid = '(0,9)'",
            1,
        ),
        (
            "create table t (); delete from t where ctid = '(0,9)'; delete from inbox",
            40,
        ),
    ] {
        let sql = format!("begin; {statement}; rollback");
        assert_eq!(attempt(&scenario.app, &sql).await, Ok(rows), "{statement}");
    }
}

#[tokio::test]
async fn a_cleanup_by_ctid_is_refused_if_another_has_deleted_the_rows_that_it_meant() {
    let scenario = two_days(&[]).await;
    let other = scenario
        .open_transaction("delete from inbox where topic = 'old'")
        .await;
    let finish = async {
        scenario
            .wait_for("select from pg_locks where not granted")
            .await;
        commit(other).await;
    };
    let delete = format!("delete from inbox where ctid in ({OLD})");
    assert_eq!(
        tokio::join!(attempt(&scenario.app, &delete), finish).0,
        Err("IX006".into())
    );
}

#[tokio::test]
async fn only_the_guard_changes_inbox_day() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id int primary key, created_at date default '2027-02-01');
                 insert into inbox values (1)";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    for statement in [
        "update inbox set inbox_day = created_at",
        "update inbox_adopted set inbox_day = created_at",
        "update inbox set inbox_day = inbox_day + 1",
        "set session_replication_role = replica; update inbox set inbox_day = created_at",
        "set session_replication_role = replica; update inbox set id = 2",
        "set inboxd.guarded = 1; update inbox set inbox_day = created_at",
        &in_trigger("update public.inbox set inbox_day = inbox_day + 1"),
    ] {
        assert_eq!(
            attempt(&scenario.admin, statement).await,
            Err("IX003".into()),
            "{statement}"
        );
    }
    let same = "update inbox set (id, created_at, inbox_day) = (1, null, '2027-03-02')";
    assert_eq!(attempt(&scenario.app, same).await, Ok(1));
}

#[tokio::test]
async fn a_consumer_cannot_change_inbox_day_by_posing_as_an_undo() {
    let scenario = Scenario::inbox().await;
    let role = "create role worker login; grant select, update on inbox to worker";
    scenario.admin.execute(role).await;
    let update = "set inboxd.guarded = undo; update inbox set inbox_day = inbox_day + 1";
    let worker = scenario.admin.as_role("worker");
    assert_eq!(attempt(&worker, update).await, Err("IX003".into()));
}

#[tokio::test]
async fn a_client_cannot_change_the_key_by_posing_as_the_guard_an_undo_or_a_replication_worker() {
    let scenario = Scenario::inbox().await;
    let update = "update inbox set message_id = gen_random_uuid()";
    for statement in [
        format!("set inboxd.guarded = 1; {}", in_trigger(update)),
        format!("set inboxd.guarded = undo; {update}"),
    ] {
        let result = attempt(&scenario.app, &statement).await;
        assert_eq!(result, Err("IX003".into()), "{statement}");
    }

    // Like a worker, a session has no current query while it commits a prepared statement.
    let mut session = scenario.app.connect().await;
    let trigger = create_trigger_sql("initially deferred", update);
    attempt_on(&mut session, &trigger).await.unwrap();
    let fire = sqlx::query("insert into mine default values");
    let result = fire.execute(&mut session).await;
    assert_eq!(result.err().as_ref().map(code), Some("IX003".into()));
}

/// SECURITY.md trusts a consumer with this. An insert passes only with the key that it names.
#[tokio::test]
async fn a_consumer_that_poses_as_the_guard_gets_no_other_message_past_it() {
    let scenario = two_days(&[]).await;
    let pose = format!(
        r#"create temporary table mine ();
        create function pg_temp.pose() returns trigger language plpgsql as $$ begin
            perform set_config('inboxd.guarded', uuid_hash_extended('{}', substring(
                obj_description('inbox_guard'::regproc) from '"seed":(\d+)')::bigint)::text, true);
            {};
            assert not found;
            return null;
        end $$;
        create trigger pose after insert on mine execute function pg_temp.pose();
        insert into mine default values"#,
        message_id(1),
        insert(2)
    );
    assert_eq!(attempt(&scenario.app, &pose).await, Ok(1));
    assert!(include_str!("../../../SECURITY.md").contains("`inboxd.guarded`"));
}
