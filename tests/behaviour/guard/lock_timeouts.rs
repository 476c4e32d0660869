//! No insert waits longer than 100 ms for a lock of inboxd. A busy machine would distort the time
//! of such a wait, so these tests check the settings that were in force instead.

use crate::support::{
    Server, eventually,
    scenario::{FORCE_PLAIN_DETACH, Scenario, UUIDV7},
};

const PROMISED_MS: u32 = 100;

/// Logs the timeout of each DDL command of inboxd that ends with a lock which blocks consumers.
const LOG_BLOCKING_COMMANDS: &str = "
    create function log_timeout() returns event_trigger language plpgsql as $$ begin
      if current_setting('application_name') = 'inboxd' and exists (
        select from pg_locks join pg_class on oid = relation
        where pid = pg_backend_pid() and relname in ('inbox', 'orders')
          and mode in ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
      ) then
        raise log 'timeout of a blocking command: %', (
          select min(setting::int) || ' ms, ' || tg_tag from pg_settings
          where name in ('lock_timeout', 'statement_timeout') and setting <> '0');
      end if;
    end $$;
    create event trigger log_timeout on ddl_command_end execute function log_timeout()";

/// The timeout at the start of a text, after any quote. Panics at a unit such as that of `'1h'`.
fn milliseconds(text: &str) -> u32 {
    let mut words = text
        .trim_start_matches('\'')
        .split(|c: char| !c.is_ascii_alphanumeric());
    let timeout = words.next().unwrap().trim_end_matches("ms");
    timeout.parse().expect(text)
}

/// A timeout of zero means that there is none.
pub(crate) fn is_within_promise(timeout: u32) -> bool {
    (1..=PROMISED_MS).contains(&timeout)
}

/// Each `lock table` in the log that can wait and blocks inserts, with its `statement_timeout`.
pub(crate) fn explicit_locks(log: &str) -> Vec<(u32, &str)> {
    let mut timeout = u32::MAX;
    let mut locks = Vec::new();
    for line in log.lines().map(str::trim) {
        if let Some((_, value)) = line.split_once("set local statement_timeout = ") {
            timeout = milliseconds(value);
        }
        let is_harmless = line.contains("share update exclusive") || line.contains("nowait");
        if line.starts_with("lock table") && line.contains("exclusive mode") && !is_harmless {
            locks.push((timeout, line));
        }
    }
    locks
}

fn blocking_commands(log: &str) -> Vec<(u32, &str)> {
    log.lines()
        .filter_map(|line| line.split_once("LOG:  timeout of a blocking command: "))
        .map(|(_, command)| (milliseconds(command), command))
        .collect()
}

/// Repeats a command until it succeeds, because on a busy machine its short timeouts can expire.
async fn repeat(scenario: &Scenario, arguments: &[&str]) {
    eventually(arguments[0], async || {
        let output = scenario.inboxd(arguments).run().await;
        (output.code == Some(0)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_lock_that_blocks_inserts_is_requested_with_a_timeout_within_the_promise() {
    let settings = [("log_statement", "all"), ("autovacuum", "off")];
    let scenario = Scenario::on(Server::start(&settings)).await;
    let tables = "create table orders (id int primary key);
        create table inbox (message_id uuid primary key, topic text, of int references orders)";
    scenario.app.execute(tables).await;
    let adopt = [
        "adopt",
        "--inbox=inbox",
        "--yes",
        "--retention=1d",
        "--removal-delay=0s",
    ];
    repeat(&scenario, &adopt).await;

    // Adoption and undo do without this trigger, which would use up their time under the lock.
    scenario.admin.execute(LOG_BLOCKING_COMMANDS).await;
    let damage =
        "alter table inbox disable trigger inboxd_key; drop trigger inboxd_delete on inbox;
        alter table inbox enable row level security";
    scenario.app.execute(damage).await;
    for _ in 0..4 {
        scenario.skip_days(1);
        repeat(&scenario, &["run"]).await;
    }
    assert!(!scenario.exists("inbox_adopted").await);
    repeat(&scenario, &["hold", "2027-03-05"]).await;
    repeat(&scenario, &["release", "2027-03-05"]).await;
    repeat(&scenario, &["run"]).await;
    for mode in ["share row", "access"] {
        let lock = format!(r#"."inbox_2027_03_05" in {mode} exclusive mode"#);
        let log = scenario.server.log();
        let mut requests = explicit_locks(&log).into_iter();
        assert!(requests.any(|(_, line)| line.contains(&lock)), "{lock}");
    }
    scenario
        .admin
        .execute("drop event trigger log_timeout")
        .await;
    repeat(&scenario, &["adopt", "--inbox=inbox", "--undo"]).await;

    let log = scenario.server.log();
    for mut requests in [explicit_locks(&log), blocking_commands(&log)] {
        assert!(requests.len() > 5, "{requests:?}");
        requests.retain(|(timeout, _)| !is_within_promise(*timeout));
        assert_eq!(requests, []);
    }
}

/// Consumers queue behind the first of these locks until the last one is granted.
#[tokio::test]
async fn the_waits_of_an_attach_or_a_detach_for_all_its_locks_add_up_to_the_promise_at_most() {
    let log_lock_timeout = "
        create function log_timeout() returns event_trigger language plpgsql as $$ begin
          if current_query() ~ '(at|de)tach partition' then
            raise log 'timeout of a blocking command: % ms, %',
              (select setting from pg_settings where name = 'lock_timeout'),
              substring(current_query() from '(..tach) partition');
          end if;
        end $$;
        create event trigger log_timeout on ddl_command_start execute function log_timeout()";
    let foreign_keys = "do $$ begin for n in 1 .. 11 loop execute format(
        'create table t%1$s (id int primary key); alter table inbox add c%1$s int references t%1$s',
        n); end loop; end $$";

    for (change, locks, setting) in [
        ("create table backlog partition of inbox default", 1, "80ms"),
        (FORCE_PLAIN_DETACH, 1, "80ms"),
        (foreign_keys, 11, "80ms"),
        // Each lock gets at least 1 ms, because zero would mean no limit.
        (foreign_keys, 11, "10ms"),
    ] {
        let scenario = Scenario::empty().await;
        let policy = ["--ahead=1", "--retention=1d", "--removal-delay=0s"];
        scenario
            .ok(&[&["init", UUIDV7], &policy[..]].concat())
            .await;
        scenario.app.execute(change).await;
        scenario.admin.execute(log_lock_timeout).await;
        scenario.skip_days(1);
        let config = format!("schedule.lock_timeout = '{setting}'");
        let run = scenario.inboxd_as("postgres", &["run"]);
        run.config(&config).run().await;

        let log = scenario.server.log();
        let mut requests = blocking_commands(&log);
        for command in ["attach", "detach"] {
            let was_sent = requests.iter().any(|(_, text)| text.ends_with(command));
            assert!(was_sent, "{command} after {change}");
        }
        requests.retain(|(timeout, _)| !is_within_promise(timeout * locks));
        assert_eq!(requests, [], "{change}");
    }
}

/// A lock lasts until the commit has ended, which can take long on a busy disk.
#[tokio::test]
async fn a_repair_or_an_undo_that_blocks_inserts_waits_neither_for_the_disk_nor_for_more_locks() {
    let scenario = Scenario::second_day().await;
    let log_settings = "
        alter table inbox disable trigger inboxd_key;
        create function log_settings(step text) returns void language plpgsql as $$ begin
          raise log 'timeout of a blocking command: % ms, %, synchronous_commit %',
            (select setting from pg_settings where name = 'lock_timeout'),
            step, current_setting('synchronous_commit');
        end $$;
        create function log_repair() returns event_trigger language plpgsql as $$ begin
          perform public.log_settings('repair') where current_query() ~ 'trigger inboxd_key';
        end $$;
        create function log_move() returns trigger language plpgsql
          as $$ begin perform public.log_settings('move'); return null; end $$;
        create trigger log_move after insert on inbox for each row
          when (current_setting('inboxd.guarded', true) = 'undo') execute function log_move();
        create event trigger log_repair on ddl_command_end when tag in ('CREATE TRIGGER')
          execute function log_repair()";
    scenario.admin.execute(log_settings).await;
    repeat(&scenario, &["run"]).await;
    repeat(
        &scenario,
        &["adopt", "--inbox=inbox", "--undo", "--accept-moves"],
    )
    .await;

    let log = scenario.server.log();
    for step in ["repair", "move"] {
        let mut requests = blocking_commands(&log);
        requests.retain(|(_, settings)| settings.contains(step));
        assert_ne!(requests, [], "{step}");
        requests.retain(|(timeout, settings)| {
            !is_within_promise(*timeout) || !settings.ends_with("synchronous_commit off")
        });
        assert_eq!(requests, []);
    }
}
