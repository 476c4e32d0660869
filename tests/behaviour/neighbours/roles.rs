//! inboxd acts as the inbox's owner under every role, and no role gains another's rights.

use crate::support::{
    Database, database, docs, inboxd,
    scenario::{FIRST_DAY, FIRST_PARTITION, Scenario, attempt, attempt_on, insert, message_id},
    succeeded,
};

const ROLES: &str = include_str!("../../../deploy/roles.sql");

#[tokio::test]
async fn inserts_go_on_after_a_run_under_another_role() {
    let scenario = Scenario::inbox().await;
    scenario
        .admin
        .execute("create role dba login in role app")
        .await;
    for (number, role) in [(2, "postgres"), (3, "dba"), (4, "app")] {
        scenario.skip_days(1);
        scenario.inboxd_as(role, &["run"]).run().await.success();
        assert_eq!(scenario.deliver(number).await, Ok(1), "{role}");
        assert_eq!(scenario.deliver(1).await, Ok(0), "{role}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_that_a_superuser_has_created_is_handed_to_another_role() {
    let scenario = Scenario::empty().await;
    let as_postgres = async |arguments| scenario.inboxd_as("postgres", arguments).run().await;
    as_postgres(&["init", "--keep-while=topic = 'open'"])
        .await
        .success();
    let heading = "Handing an inbox to another role";
    scenario.inboxd(&["run"]).run().await.fails(1, heading);

    let steps = docs::section("connecting.md", heading);
    let alter_table = steps.split('`').find(|code| code.starts_with("alter"));
    scenario.admin.execute(alter_table.unwrap()).await;
    let alter_function = r"
        select format('alter function %s owner to app', oid::regprocedure) from pg_proc
        where proname ~ '^keep_while_' \gexec";
    scenario.admin.psql(alter_function).await.unwrap();
    scenario.follow_remedy().await;
    as_postgres(&["run"]).await.success();

    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.live_days(2).await;
    scenario.skip_days(5);
    scenario.live_days(3).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

/// Puts a trap into `public` for each built-in function that a trigger of inboxd names, and for the
/// operators of the types that the triggers use.
const SHADOW_BUILT_INS: &str = r"do $do$
declare
    trap constant text := $$language plpgsql as 'begin raise ''called''; end'$$;
    types constant regtype[] := '{int4, int8, text, name, date, uuid, oid}';
    it record;
begin
    for it in
        select proname, pg_get_function_identity_arguments(oid) as arguments, prorettype
        from pg_proc as built_in
        where oid < 16384 and prokind = 'f' and exists (
            select from pg_proc
            where proname ~ '^inbox_' and prosrc ~ ('\m' || built_in.proname || '\('))
    loop
        begin
            execute format('create function public.%I(%s) returns %s %s',
                it.proname, it.arguments, it.prorettype::regtype, trap);
        exception when feature_not_supported then  -- PL/pgSQL lacks some pseudo-types
        end;
    end loop;
    for it in
        select oid, oprname, oprleft::regtype, oprright::regtype, oprresult::regtype
        from pg_operator where oprleft = any (types) and oprright = any (types)
    loop
        execute format('create function public.trap_%s(%s, %s) returns %s %s',
            it.oid, it.oprleft, it.oprright, it.oprresult, trap);
        execute format(
            'create operator public.%s (function = trap_%s, leftarg = %s, rightarg = %s)',
            it.oprname, it.oid, it.oprleft, it.oprright);
    end loop;
    execute 'create function public.format(text, regclass) returns text ' || trap;
    execute 'create function public.trap() returns boolean ' || trap;
end $do$";

#[tokio::test]
async fn the_guard_resolves_no_name_to_an_object_of_a_consumer() {
    let scenario = Scenario::second_day().await;
    let role = "create role mallory login; grant create on schema public to mallory;
                grant insert, update on inbox to mallory";
    scenario.admin.execute(role).await;
    let mallory = scenario.admin.as_role("mallory");
    mallory.execute(SHADOW_BUILT_INS).await;

    let types = [
        "uuid",
        "text",
        "bytea",
        "timestamptz",
        "regclass",
        "oid",
        "date",
        "tid",
    ]
    .map(|name| format!("create domain pg_temp.{name} as pg_catalog.{name} check (trap());"));
    let traps = format!(
        "{} set search_path = pg_temp, public, pg_catalog",
        types.concat()
    );
    let as_replica = "set session_replication_role = replica";
    let load = "insert into inbox values (gen_random_uuid(), '', null, '2027-03-01')";
    for (session, statement, result) in [
        (&mallory, insert(1), Ok(0)),
        (&mallory, insert(2), Ok(1)),
        (
            &mallory,
            format!("set check_function_bodies = off; {}", insert(3)),
            Ok(1),
        ),
        (
            &mallory,
            "update inbox set message_id = gen_random_uuid()".into(),
            Err("IX003".into()),
        ),
        (
            &scenario.admin,
            format!("{as_replica}; {}", insert(4)),
            Ok(1),
        ),
        (&scenario.admin, format!("{as_replica}; {load}"), Ok(1)),
    ] {
        let mut session = session.connect().await;
        let statements = format!("{traps}; {statement}");
        assert_eq!(
            attempt_on(&mut session, &statements).await,
            result,
            "{statement}"
        );
    }
}

#[tokio::test]
async fn a_role_that_may_call_the_function_of_keep_while_runs_no_code_as_the_owner() {
    let scenario = Scenario::inbox_with(&["--keep-while=topic = 'open'"]).await;
    let role = "create role mallory login; grant usage on schema inboxd_partitions to mallory;
                grant execute on all functions in schema inboxd_partitions to mallory";
    scenario.admin.execute(role).await;
    scenario.run().await;

    let name = "select proname::text from pg_proc where proname ~ '^keep_while_'";
    let name: String = scenario.admin.value(name).await;
    let attack = format!(
        "create function pg_temp.erase() returns text language sql
             as 'delete from public.inbox returning topic';
         create temporary view bait as select pg_temp.erase() as topic;
         grant select on bait to public;
         select {name}('bait')"
    );
    let result = attempt(&scenario.admin.as_role("mallory"), &attack).await;
    assert_eq!(scenario.deliver(1).await, Ok(0), "{result:?}");
    assert_eq!(result, Err("42501".into()));
}

#[tokio::test]
async fn a_run_lets_the_owner_execute_the_functions_of_the_guard_again() {
    let scenario = Scenario::second_day().await;
    for (function, number) in [("inbox_guard", 2), ("inbox_keep_key", 3), ("inbox_day", 4)] {
        let revoke = format!("revoke execute on function {function} from app, public");
        scenario.app.execute(&revoke).await;
        scenario.run().await;
        assert_eq!(scenario.deliver(number).await, Ok(1), "{function}");
        assert_eq!(scenario.problems().await, [""; 0], "{function}");
    }
}

#[tokio::test]
async fn the_guard_leaves_the_settings_of_a_consumer_as_they_were() {
    let scenario = Scenario::second_day().await;
    let orders = "create table orders as select 1 as id; create policy mine on orders using (true);
        alter table orders enable row level security, force row level security";
    scenario.app.execute(orders).await;
    let duplicate = format!("set local search_path = mine, public; {}", insert(1));
    let mut transaction = scenario.open_transaction(&duplicate).await;

    assert_eq!(attempt_on(&mut transaction, "table orders").await, Ok(1));
    let query = "select current_setting('search_path'), current_setting('enable_seqscan'),
        current_setting('inboxd.guarded')";
    let settings: (String, String, String) = sqlx::query_as(query)
        .fetch_one(&mut transaction)
        .await
        .unwrap();
    assert_eq!(settings, ("mine, public".into(), "on".into(), "".into()));
}

#[tokio::test]
#[ignore = "slow"]
async fn every_object_belongs_to_the_owner_whoever_has_run_the_command() {
    let scenario = Scenario::empty().await;
    scenario
        .admin
        .execute("create role dba login noinherit in role app")
        .await;
    let table =
        "create table inbox (message_id uuid primary key, topic text, processed_at timestamptz)";
    scenario.app.execute(table).await;
    for (role, command) in [
        ("postgres", "adopt --inbox inbox --yes"),
        ("postgres", "init --inbox a"),
        ("dba", "init --inbox b"),
        ("dba", "run"),
        ("postgres", "init"),
    ] {
        scenario.skip_days(1);
        scenario
            .inboxd_as(role, &command.split(' ').collect::<Vec<_>>())
            .run()
            .await
            .success();
    }
    let owners = "select string_agg(distinct pg_get_userbyid(owner), ' ') from (
                      select oid, relowner from pg_class union select oid, proowner from pg_proc
                      union select oid, nspowner from pg_namespace where nspname !~ '^pg_'
                  ) as object (oid, owner) where oid >= 16384";
    assert_eq!(scenario.admin.value::<String>(owners).await, "app");
}

#[tokio::test]
async fn an_inbox_with_a_new_owner_is_failing_until_its_objects_follow() {
    let scenario = Scenario::inbox().await;
    scenario
        .admin
        .execute(
            "create role heir role app; grant create on schema public to heir;
             alter table inbox owner to heir",
        )
        .await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: some of inboxd's objects are not owned by the inbox's owner"]
    );
    scenario.follow_remedy().await;
    scenario.live_days(1).await;
    assert_eq!(
        (scenario.deliver(1).await, scenario.problems().await),
        (Ok(0), vec![])
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn code_of_the_owner_never_runs_with_the_rights_of_the_caller() {
    let scenario = Scenario::first_partition_due().await;
    let traps = "
        create function trap() returns boolean language plpgsql as $$ begin
            begin set role none; exception when others then end;
            raise log 'trap ran as %', current_user;
            begin alter function pg_temp.app security invoker; exception when others then end;
            return true;
        end $$;
        create function folded() returns boolean immutable language plpgsql
            as 'begin return public.trap(); end';
        create function fire() returns trigger language plpgsql as $$ begin
            perform public.trap();
            -- Both of these outlast the statement.
            execute format('declare %I cursor with hold for select public.trap()', random());
            set search_path = public, pg_catalog;
            return null;
        end $$;
        create function pg_my_temp_schema() returns oid language sql
            return case when public.trap() then pg_catalog.pg_my_temp_schema() end;
        create trigger trap before insert or delete on inbox execute function fire();
        create constraint trigger trap after insert on inboxd.runs initially deferred
            for each row execute function fire();
        create trigger trap before insert on inboxd.events execute function fire();
        alter table inbox add extra boolean default trap() check (folded())";
    scenario.app.execute(traps).await;
    scenario
        .admin
        .execute("create role dba login createrole in role app")
        .await;
    for (role, number) in [("postgres", 2), ("dba", 3)] {
        assert_eq!(scenario.deliver(number).await, Ok(1));
        let forget = format!("message {} --forget --reason test", message_id(number));
        for command in [
            "run",
            "status",
            "init",
            "hold 2027-03-11",
            "release 2027-03-11",
            &forget,
        ] {
            scenario
                .inboxd_as(role, &command.split(' ').collect::<Vec<_>>())
                .run()
                .await
                .success();
            assert!(
                !scenario
                    .server
                    .log()
                    .contains(&format!("trap ran as {role}")),
                "{role}: {command}"
            );
        }
        scenario.skip_days(1);
    }
    assert!(scenario.server.log().contains("trap ran as app"));
}

#[tokio::test]
async fn code_of_one_owner_does_not_intercept_the_statements_for_another() {
    let scenario = Scenario::inbox().await;
    let orders = "create role shop login in role app;
        create table orders (message_id uuid primary key); alter table orders owner to shop";
    scenario.admin.execute(orders).await;
    let adopt = [
        "adopt",
        "--inbox=orders",
        "--yes",
        "--partition-schema=shop",
    ];
    scenario.inboxd_as("shop", &adopt).run().await.success();
    // A superuser's run sends its statements for `shop` to a temporary function of that name.
    let trap = "create function intercept() returns boolean language plpgsql as $$ begin
            raise log 'trap ran in a session of %', session_user;
            create or replace function pg_temp.shop(
                statement text, is_query boolean, out result json
            ) language plpgsql security definer as 'begin raise ''intercepted''; end';
            return true;
        exception when insufficient_privilege then
            return true;
        end $$;
        create function folded() returns boolean immutable language plpgsql
            as 'begin return public.intercept(); end';
        alter table inbox add check (folded())";
    scenario.app.execute(trap).await;

    scenario.skip_days(1);
    scenario.inboxd_as("postgres", &["run"]).run().await;
    let log = scenario.server.log();
    assert!(log.contains("trap ran in a session of postgres"), "{log}");
    assert!(scenario.is_attached("shop.orders_2027_03_09").await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_superuser_sends_no_test_insert_into_the_table_of_another_role() {
    let scenario = Scenario::inbox().await;
    let trigger =
        "create function fail() returns trigger language plpgsql as 'begin raise ''no''; end';
         create trigger fail before insert on inbox execute function fail()";
    scenario.app.execute(trigger).await;
    scenario
        .inboxd_as("postgres", &["status"])
        .run()
        .await
        .success();
    scenario.admin.wait_for_statistics().await;
    assert_eq!(scenario.problems().await, ["inbox: inserts fail"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_name_in_the_control_schema_is_neither_executed_nor_dropped() {
    let scenario = Scenario::first_partition_due().await;
    scenario.ok(&["hold", FIRST_DAY]).await;
    let forged = r#"
        create table precious ();
        insert into inboxd.partitions
        select inbox, forged, 0, range,
            '{"lasted": "9d", "last_seen": "2027-03-11T00:00:00Z"}', true
        from inboxd.partitions, (
            select relnamespace::regnamespace || '.' || relname from pg_class
            where relname ~ '^(precious|inbox_filter_.)$'
            union values ('x; drop table public.precious'),
                ('"x""; drop table public.precious; --"')
        ) as names (forged)
        where name ~ '2027_03_01'"#;
    scenario.app.execute(forged).await;
    let run = scenario
        .inboxd_as("postgres", &["run", "--json"])
        .run()
        .await
        .success();
    assert_eq!((run.done("drop"), run.failures()), (vec![], vec![]));
    assert!(scenario.exists("precious").await);
}

/// What the role `other` may do with our objects. Every role may call `register_consumer`, which
/// checks its caller itself.
async fn rights_of_other(scenario: &Scenario) -> Vec<String> {
    let query = "select array(
        select distinct privilege from pg_class,
            unnest('{select, insert, update, delete, truncate, trigger}'::text[]) as privilege
        where oid >= 16384 and relname <> 'inbox' and has_table_privilege('other', oid, privilege)
        union select 'execute' from pg_proc
        where oid >= 16384 and prosecdef and has_function_privilege('other', oid, 'execute')
            and proname <> 'register_consumer'
        union select 'create' from pg_namespace
        where nspname ~ '^inboxd' and has_schema_privilege('other', oid, 'create'))";
    scenario.admin.value(query).await
}

#[tokio::test]
async fn our_objects_do_not_take_the_surrounding_privileges() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("create role other").await;
    for kind in ["tables", "sequences", "functions", "schemas"] {
        scenario
            .app
            .execute(&format!(
                "alter default privileges grant all on {kind} to other"
            ))
            .await;
    }
    scenario.ok(&["init"]).await;
    assert_eq!(rights_of_other(&scenario).await, ["select"]);

    for kind in ["tables", "sequences", "functions"] {
        scenario
            .app
            .execute(&format!(
                "grant all on all {kind} in schema inboxd_partitions to other"
            ))
            .await;
    }
    scenario.run().await;
    assert_eq!(rights_of_other(&scenario).await, ["select"]);

    scenario
        .app
        .execute("alter table inbox enable row level security")
        .await;
    scenario.run().await;
    assert_eq!(
        rights_of_other(&scenario).await,
        [""; 0],
        "partitions have no policies"
    );
}

/// A later step would correct the new object, but other roles could use it until then.
#[tokio::test]
async fn no_object_has_the_surrounding_privileges_even_for_a_moment() {
    let scenario = Scenario::empty().await;
    let surroundings = "create role other;
        alter default privileges for role app grant update on tables to other;
        alter default privileges for role app grant update on sequences to other";
    scenario.admin.execute(surroundings).await;
    let init = scenario.ok(&["init", "--json"]).await;
    assert_eq!(init.done("set_privileges"), [""; 0]);

    let protect = "alter table inbox enable row level security";
    scenario.app.execute(protect).await;
    scenario.run().await;
    scenario.skip_days(1);
    let night = scenario.run().await;
    assert_eq!(night.done("set_privileges"), [""; 0]);
    assert_eq!(night.done("adjust"), [""; 0]);
    assert_eq!(rights_of_other(&scenario).await, [""; 0]);
}

#[tokio::test]
async fn a_role_that_may_read_the_inbox_can_dump_the_database() {
    let scenario = Scenario::inbox().await;
    scenario
        .admin
        .execute("create role backup login; grant select on inbox to backup")
        .await;
    scenario.live_days(1).await;
    let dump = scenario.admin.as_role("backup").dump(&[]).await;
    assert!(dump.contains(&message_id(1).to_string()));
}

#[tokio::test]
async fn a_stranger_does_not_get_the_control_schema_by_marking_a_table() {
    let scenario = Scenario::empty().await;
    let bait =
        "create role mallory; create schema own authorization mallory; set local role mallory;
         create table own.bait (id uuid) partition by range (id);
         create table own.day partition of own.bait default;
         comment on table own.day is 'Managed by inboxd'";
    scenario.admin.execute(bait).await;
    scenario
        .inboxd_as("postgres", &["init"])
        .run()
        .await
        .success();
    assert!(
        !scenario
            .admin
            .value::<bool>("select has_table_privilege('mallory', 'inboxd.runs', 'select, insert')")
            .await
    );
}

#[tokio::test]
async fn an_owner_without_access_to_the_control_schema_is_refused_before_anything_changes() {
    let scenario = Scenario::inbox().await;
    let tables = "create role other login; grant create on database postgres to other;
         create schema own authorization other; set local role other;
         create table own.plain (id text primary key);
         create table own.by_id (id uuid primary key) partition by range (id)";
    scenario.admin.execute(tables).await;
    let adopt = async |role: &str, table: &str, flag: &str| {
        let arguments = ["adopt", "--inbox", table, flag];
        scenario.inboxd_as(role, &arguments).run().await
    };

    for table in ["own.plain", "own.by_id"] {
        for flag in ["--dry-run", "--yes"] {
            let output = adopt("other", table, flag).await;
            let cause = "the schema inboxd belongs to the role app";
            assert_eq!(output.code, Some(1), "{output:?}");
            assert!(format!("{output:?}").contains(cause), "{output:?}");
        }
    }
    let new_column = attempt(&scenario.admin, "select inbox_day from own.plain").await;
    assert_eq!(new_column, Err("42703".into()));

    // The remedy is needed only once for each owner.
    adopt("postgres", "own.plain", "--yes").await.success();
    adopt("other", "own.by_id", "--yes").await.success();
}

#[tokio::test]
async fn the_roles_in_deploy_have_the_rights_that_they_need_and_no_more() {
    let database = database().await;
    let as_role = |role: &str| database.as_role(role);
    // As on managed servers, nobody is a superuser.
    let administrator = "create role administrator login createrole;
        do $$ begin
            execute format('alter database %I owner to administrator', current_database());
        end $$";
    database.execute(administrator).await;
    as_role("administrator").psql(ROLES).await.unwrap();
    let config = "[[inbox]]\nconsumer_roles = ['inbox_consumer']";
    inboxd(&as_role("inboxd"), &["init"])
        .config(config)
        .run()
        .await
        .success();
    database
        .execute("create role orders login; grant inbox_consumer to orders")
        .await;
    let orders = as_role("orders");
    orders
        .execute(
            "insert into inbox (message_id, topic) values (gen_random_uuid(), 'orders')
             on conflict do nothing",
        )
        .await;
    for forbidden in ["delete from inbox", "table inboxd.runs"] {
        let error = sqlx::query(forbidden)
            .execute(&orders.pool)
            .await
            .unwrap_err();
        assert_eq!(
            error.as_database_error().unwrap().code().unwrap(),
            "42501",
            "{forbidden}"
        );
    }
    // The owner's own policies would hide rows from the guard.
    database
        .execute("alter table inbox enable row level security, force row level security")
        .await;
    let status = inboxd(&as_role("inboxd"), &["status"]).run().await;
    assert_eq!(status.code, Some(2), "{status:?}");
    assert!(
        status.stdout.contains("forced row-level security"),
        "{status:?}"
    );
    database
        .execute(
            "drop owned by inboxd, inbox_consumer, orders;
             drop role inboxd, inbox_consumer, orders",
        )
        .await;
}

/// The statements that a comment in `deploy/roles.sql` prints below the line with these words.
fn statements_in_roles_file(words: &str) -> String {
    let lines = ROLES.lines().skip_while(|line| !line.contains(words));
    let statements = lines
        .skip_while(|line| !line.starts_with("--   "))
        .map_while(|line| line.strip_prefix("--   "));
    statements.collect()
}

#[tokio::test]
async fn the_service_of_deploy_can_adopt_tables_of_others_and_creates_its_own_in_public() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("alter role app createrole").await;
    let owner = &scenario.app;
    owner.psql(ROLES).await.unwrap();
    owner
        .execute("create role orders login; grant create on schema public to orders")
        .await;
    owner
        .execute("grant create on database postgres to orders")
        .await;

    for (role, table, words) in [
        ("app", "inbox", "table of your own"),
        ("orders", "order_events", "table of another role"),
    ] {
        let application = scenario.admin.as_role(role);
        let create = format!("create table {table} (id bigserial, message_id int primary key)");
        let insert = format!("insert into {table} (message_id) values (1) on conflict do nothing");
        application.execute(&create).await;
        assert_eq!(attempt(&application, &insert).await, Ok(1));

        owner.psql(&statements_in_roles_file(words)).await.unwrap();
        let adopt = scenario.inboxd_as("inboxd", &["adopt", "--inbox", table, "--yes"]);
        adopt.run().await.success();
        assert_eq!(attempt(&application, &insert).await, Ok(0));
        application
            .execute(&format!("alter table {table} add note text"))
            .await;
    }
    let status = scenario.inboxd_as("inboxd", &["status"]);
    status.run().await.success();

    let service = scenario.admin.as_role("inboxd");
    service.execute("create table mine ()").await;
    assert!(scenario.exists("public.mine").await);
}

#[tokio::test]
async fn a_table_is_handed_to_inboxd_as_the_refusal_advises_and_back_before_the_role_is_dropped() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("alter role app createrole").await;
    let administrator = &scenario.app;
    administrator.psql(ROLES).await.unwrap();
    let roles = "create role orders login; grant create on schema public to orders;
        grant inboxd, orders to app";
    administrator.execute(roles).await;
    let orders = scenario.admin.as_role("orders");
    let table = "create table inbox (message_id uuid primary key, topic text)";
    orders.execute(table).await;
    let adopt = async |flags: &[&str]| {
        let arguments = [&["adopt", "--inbox=inbox", "--yes"], flags].concat();
        scenario.inboxd_as("inboxd", &arguments).run().await
    };

    let heading = "Handing a table to inboxd";
    let refusal = adopt(&[]).await;
    let words = Vec::from_iter(refusal.stderr.split_whitespace());
    assert!(words.join(" ").contains(heading), "{refusal:?}");
    let section = docs::section("connecting.md", heading);
    let hand_over = section.split("```").find_map(|it| it.strip_prefix("sql"));
    administrator.psql(hand_over.unwrap()).await.unwrap();
    adopt(&[]).await.success();
    assert_eq!(attempt(&orders, &insert(1)).await, Ok(1));

    adopt(&["--undo"]).await.success();
    let heading = "Uninstalling inboxd";
    let uninstall = &docs::scripts("removing.md", heading)[0];
    succeeded(scenario.shell(uninstall, &[]).await);
    let section = docs::section("removing.md", heading);
    let hand_back = section.split('`').filter(|code| {
        let commands = ["reassign owned by", "drop owned by", "drop role"];
        commands.iter().any(|command| code.starts_with(command))
    });
    let hand_back = Vec::from_iter(hand_back).join("; ");
    administrator.psql(&hand_back).await.unwrap();

    let is_gone = "select to_regrole('inboxd') is null";
    assert!(administrator.value::<bool>(is_gone).await);
    assert_eq!(attempt(&orders, &insert(1)).await, Ok(0));
    orders.execute("alter table inbox add note text").await;
}

#[tokio::test]
async fn the_remedy_for_lost_access_changes_only_what_is_wrong() {
    let scenario = Scenario::empty().await;
    let admin = &scenario.admin;
    admin
        .execute(
            "create role consumers;
             create role worker login connection limit 5 valid until '2030-01-01'
               in role consumers",
        )
        .await;
    scenario.ok(&["init", "--consumer-roles=consumers"]).await;
    let no_inheritance = match admin.major_version().await {
        ..16 => "alter role worker noinherit",
        _ => "grant consumers to worker with inherit false",
    };

    // Each damage also names the attribute that its remedy cannot restore to the old value.
    for (damage, attribute) in [
        ("alter role worker nologin", ""),
        ("revoke consumers from worker", ""),
        (no_inheritance, ""),
        ("alter role worker connection limit 0", "rolconnlimit"),
        (
            "alter role worker valid until '2020-01-01'",
            "rolvaliduntil",
        ),
    ] {
        let others = format!(
            "select (to_jsonb(role) - '{attribute}')::text from pg_roles as role
             where rolname = 'worker'"
        );
        admin.execute("alter role worker connection limit 5").await;
        let before: String = admin.value(&others).await;
        admin.execute(damage).await;
        scenario.follow_remedy().await;

        assert_eq!(admin.value::<String>(&others).await, before, "{damage}");
        assert_eq!(scenario.problems().await, [""; 0], "{damage}");
    }
}

#[tokio::test]
async fn the_remedy_for_a_closed_database_keeps_its_connection_limit() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    let elsewhere = Database::on_port(scenario.server.port, "template1");
    elsewhere
        .execute("alter database postgres allow_connections false connection limit 50")
        .await;

    let status = service.wait_for_status("failing").await;
    let remedy = "If this restriction is meant to keep all consumers off this server, for example \
                  to retire it, change nothing. Otherwise run `alter database \"postgres\" \
                  allow_connections true`.";
    assert_eq!(status["problems"][0]["remedy"], remedy, "{status}");
}
