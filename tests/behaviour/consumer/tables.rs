//! The library on tables with keys and columns of their own.

use sqlx::AssertSqlSafe;

use super::*;
use crate::support::scenario::{Scenario, attempt, message_id};

/// A shape of `tables.json`.
#[derive(serde::Deserialize)]
struct Shape {
    create: String,
    key: Vec<String>,
    claim: String,
    expected: String,
}

/// Which of the messages are new, in one batch.
async fn claim(inbox: &Inbox, database: &Database, batch: &[Message]) -> Result<Vec<bool>, Error> {
    let mut transaction = database.pool.begin().await?;
    let claims = inbox.claim_batch(&mut transaction, batch).await?;
    commit(transaction).await?;
    Ok(claims.iter().map(|claim| *claim == Claim::New).collect())
}

/// The id's column, and four messages with the values that the shape's own insert stores.
async fn messages_for(database: &Database, table: &str, shape: &Shape) -> (String, Vec<Message>) {
    let mut rows = Vec::new();
    for number in 0..4 {
        let insert = shape
            .claim
            .replace("inbox", table)
            .replace("$1", &format!("'{}'", message_id(number)));
        attempt(database, &insert).await.unwrap();
        let query = format!(
            "with gone as (delete from {table} returning *)
             select field.* from gone, jsonb_each_text(jsonb_strip_nulls(to_jsonb(gone))) as field"
        );
        let row = sqlx::query_as(AssertSqlSafe(query)).fetch_all(&database.pool);
        rows.push(HashMap::<String, String>::from_iter(row.await.unwrap()));
    }
    let id = shape
        .key
        .iter()
        .find(|id| rows[0][*id] != rows[1][*id])
        .unwrap();
    let to_message = |mut row: HashMap<String, String>| {
        let message = message(&row.remove(id).unwrap());
        row.retain(|column, _| column != "id");
        row.iter().fold(message, |message, (column, value)| {
            message.with(column, value)
        })
    };
    (id.clone(), rows.into_iter().map(to_message).collect())
}

#[tokio::test]
#[ignore = "slow"]
async fn real_tables_work_alone_and_in_batches_before_and_after_their_adoption() {
    let shapes: Vec<Shape> = serde_json::from_str(include_str!("../fixtures/tables.json")).unwrap();
    let scenario = Scenario::empty().await;
    let (database, mut inboxes) = (&scenario.app, Vec::new());
    for (number, shape) in shapes.iter().enumerate() {
        let table = format!("t{number}");
        database
            .execute(&shape.create.replace("inbox", &table))
            .await;
        let (id, messages) = messages_for(database, &table, shape).await;
        let inbox = Inbox::new(&table).unwrap().with_id_column(&id);
        assert_eq!(
            claim(&inbox, database, &messages[..1]).await.unwrap(),
            [true]
        );
        assert_eq!(
            claim(&inbox, database, &messages[..2]).await.unwrap(),
            [false, true]
        );
        // Adoptions take time, and `differential.rs` has all of them.
        if shape.expected == "adopted" && number % 3 == 0 {
            scenario.ok(&["adopt", "--yes", "--inbox", &table]).await;
        }
        inboxes.push((Inbox::new(&table).unwrap().with_id_column(id), messages));
    }
    scenario.skip_days(3);
    for (inbox, messages) in inboxes {
        assert_eq!(
            claim(&inbox, database, &messages[..1]).await.unwrap(),
            [false]
        );
        let batch = [3, 1, 2, 3].map(|index| messages[index].clone());
        assert_eq!(
            claim(&inbox, database, &batch).await.unwrap(),
            [true, false, true, false]
        );
    }
}

#[tokio::test]
async fn ids_are_equal_if_their_column_finds_them_equal() {
    let database = database().await;
    database
        .execute("create extension citext; create type mood as enum ('a', 'b')")
        .await;
    let uuid = "0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10";
    for (type_name, ids) in [
        ("uuid", [&*uuid.to_uppercase(), uuid, "text"]),
        ("text", [uuid, uuid, &uuid.to_uppercase()]),
        ("bigint", ["007", "7", "8"]),
        ("numeric(5, 1)", ["1", "1.0", "1.1"]),
        ("char(5)", ["ab", "ab ", "ac"]),
        ("citext", ["a", "A", "b"]),
        ("bytea", ["\\", "\\", "\\\\"]),
        ("mood", ["b", "b", "a"]),
    ] {
        // The second key makes the library confirm each duplicate too.
        let table = format!(r#""{type_name} ids""#);
        database
            .execute(&format!(
                "create table {table} (id serial primary key, message_id {type_name} unique)"
            ))
            .await;
        let (inbox, batch) = (Inbox::new(&table).unwrap(), ids.map(message));
        for expected in [[true, false, true], [false; 3]] {
            let new = claim(&inbox, &database, &batch).await.unwrap();
            assert_eq!(new, expected, "{type_name}");
        }
    }
}

#[tokio::test]
async fn an_insert_that_could_miss_a_duplicate_or_invent_one_is_refused() {
    let database = database().await;
    database.execute("create domain short as varchar(3)").await;
    for (columns, reason) in [
        ("message_id text", "no unique key"),
        (
            "message_id text, exclude (message_id with =)",
            "no unique key",
        ),
        ("event_id text primary key", "with_id_column"),
        (
            "message_id text, tenant text, unique (tenant, message_id)",
            "Message::with",
        ),
        ("message_id text unique, body text not null", "body"),
        ("message_id varchar(3) unique", "rejected: value too long"),
        ("message_id short unique", "rejected: value too long"),
    ] {
        database
            .execute(&format!(
                "drop table if exists inbox; create table inbox ({columns})"
            ))
            .await;
        let inbox = Inbox::new("inbox").unwrap();
        let error = process(&inbox, &database.pool, &message("order-1"))
            .await
            .unwrap_err();
        assert!(error.to_string().contains(reason), "{columns}: {error}");
    }
}

#[tokio::test]
async fn a_claim_rejects_a_bad_message_only_on_its_own_and_never_with_its_batch() {
    let database = database().await;
    let table = "create table inbox (message_id varchar(3) unique)";
    database.execute(table).await;
    let inbox = Inbox::new("inbox").unwrap();
    let batch = ["a", "too long"].map(message);
    for (messages, disposition) in [
        (&batch[..], Disposition::Retry),
        (&batch[1..], Disposition::Reject),
    ] {
        let error = claim(&inbox, &database, messages).await.unwrap_err();
        assert_eq!(error.disposition(), disposition, "{error}");
    }
}

#[tokio::test]
async fn a_clash_with_another_unique_key_is_no_duplicate() {
    let database = database().await;
    database
        .execute("create table inbox (id serial primary key, message_id text unique)")
        .await;
    let (inbox, batch) = (Inbox::new("inbox").unwrap(), [message("a"), message("b")]);
    for expected in [true, false] {
        assert_eq!(
            claim(&inbox, &database, &batch[..1]).await.unwrap(),
            [expected]
        );
    }
    database
        .execute("alter table inbox alter id set default 1")
        .await;
    for batch in [&batch, &batch[1..]] {
        let error = claim(&inbox, &database, batch).await.unwrap_err();
        assert!(error.to_string().contains("another unique key"), "{error}");
    }
}

#[tokio::test]
async fn one_statement_confirms_the_duplicates_of_a_batch_by_their_whole_key() {
    let scenario = Scenario::on(Server::start(&[("log_statement", "all")])).await;
    let table = "create table inbox (
        id serial primary key, tenant int, message_id text, unique (tenant, message_id))";
    scenario.app.execute(table).await;
    let inbox = Inbox::new("inbox").unwrap();
    let row = |(tenant, id)| message(id).with("tenant", tenant);
    for expected in [true, false] {
        let batch = [(1, "a"), (2, "b"), (3, "c")].map(row);
        let new = claim(&inbox, &scenario.app, &batch).await.unwrap();
        assert_eq!(new, [expected; 3]);
    }
    assert_eq!(scenario.server.log().matches("select 1 from").count(), 1);

    let clash = "alter table inbox alter id set default 1";
    scenario.app.execute(clash).await;
    let batch = [(1, "a"), (1, "a"), (2, "b"), (1, "b")].map(row);
    let error = claim(&inbox, &scenario.app, &batch).await.unwrap_err();
    assert!(error.to_string().contains("another unique key"), "{error}");
}

#[tokio::test]
async fn a_clash_on_any_other_kind_of_index_is_no_duplicate() {
    let database = database().await;
    let nested = "drop table if exists inbox;
        create table inbox (message_id text primary key, t text) partition by list (message_id);
        create table branch partition of inbox default partition by list (message_id);
        create table leaf partition of branch default";
    let plain = "drop table if exists inbox;
        create table inbox (message_id text primary key, t text)";
    // A concurrent build that fails in its last phase leaves such an index.
    let invalid = "create unique index invalid on inbox (t);
        update pg_index set indisvalid = false where indexrelid = 'invalid'::regclass";
    for (table, index) in [
        (
            plain,
            "create unique index on inbox (t) where t is not null",
        ),
        (plain, "create unique index on inbox (lower(t))"),
        (plain, "alter table inbox add exclude (t with =)"),
        (plain, invalid),
        (nested, "create unique index on leaf (t)"),
    ] {
        database.execute(&format!("{table}; {index}")).await;
        let inbox = Inbox::new("inbox").unwrap();
        let batch = ["a", "b"].map(|id| message(id).with("t", "same"));
        for expected in [true, false] {
            let new = claim(&inbox, &database, &batch[..1]).await.unwrap();
            assert_eq!(new, [expected], "{index}");
        }
        for batch in [&batch, &batch[1..]] {
            let error = claim(&inbox, &database, batch).await.expect_err(index);
            assert!(error.to_string().contains("another unique key"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_clash_on_a_stricter_index_of_the_id_is_no_duplicate() {
    let database = database().await;
    let table = "drop table if exists inbox;
        create table inbox (message_id text, t text, day int default 1) partition by list (day);
        create table today partition of inbox (unique (message_id, t)) for values in (1);
        create table tomorrow partition of inbox (unique (message_id, t)) for values in (2)";
    let narrower = "create unique index on today (message_id)";
    let ignores_case = "create collation any_case
          (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        create unique index on today (message_id, t collate any_case)";
    // From PostgreSQL 16 on, the ICU collation `unicode` exists even in a build without ICU.
    let icu = "select exists (select from pg_collation where collname = 'und-x-icu')";
    let has_icu: bool = database.value(icu).await;
    for index in [narrower, ignores_case] {
        if index == ignores_case && !has_icu && database.lacks("ICU from conda-forge", 17).await {
            continue;
        }
        database.execute(&format!("{table}; {index}")).await;
        let inbox = Inbox::new("inbox").unwrap();
        let batch = ["x", "X"].map(|text| message("a").with("t", text));
        for expected in [true, false] {
            let new = claim(&inbox, &database, &batch[..1]).await.unwrap();
            assert_eq!(new, [expected], "{index}");
        }
        let error = claim(&inbox, &database, &batch).await.expect_err(index);
        assert!(error.to_string().contains("another unique key"), "{error}");
    }
}

#[tokio::test]
async fn a_role_that_cannot_tell_a_clash_from_a_duplicate_is_refused() {
    let scenario = Scenario::empty().await;
    let table = "drop table if exists inbox;
        create table inbox (message_id text primary key, t text)";
    let index = "create unique index on inbox (lower(t))";
    let no_select = "revoke select on inbox from current_user";
    let policy = "alter table inbox enable row level security, force row level security;
        create policy all_rows on inbox using (true)";
    for (index, restriction, is_refused) in [
        (index, no_select, true),
        (index, policy, true),
        (index, "", false),
        ("", no_select, false),
    ] {
        let setup = format!("{table}; {index}; {restriction}");
        scenario.app.execute(&setup).await;
        let inbox = Inbox::new("inbox").unwrap();
        for expected in [true, false] {
            let result = claim(&inbox, &scenario.app, &[message("a")]).await;
            if is_refused {
                let error = result.expect_err(&setup);
                assert!(error.to_string().contains("grant SELECT"), "{error}");
            } else {
                assert_eq!(result.unwrap(), [expected], "{setup}");
            }
        }
    }
}

#[tokio::test]
async fn a_partial_index_or_one_on_an_expression_is_never_the_message_key() {
    let database = database().await;
    let table = "create table inbox (message_id text, t text);
        create unique index on inbox (message_id) where t is not null;
        create unique index on inbox (message_id, lower(t))";
    database.execute(table).await;
    let inbox = Inbox::new("inbox").unwrap();
    let error = claim(&inbox, &database, &[message("a")]).await.unwrap_err();
    assert!(error.to_string().contains("no unique key"), "{error}");
}

#[tokio::test]
async fn a_duplicate_is_not_looked_up_if_the_key_is_the_only_unique_index() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let index = "create index on inbox (lower(topic)) where topic <> ''";
    database.execute(index).await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let proxied = Database::on_port(proxy.port, database.name());
    proxy.expect("select 1 from");

    let new = claim(&inbox, &proxied, &[message("a"), message("a")]).await;
    assert_eq!(new.unwrap(), [true, false]);
    assert!(!proxy.has_seen_expected());
}

#[tokio::test]
async fn a_key_that_is_widened_under_a_running_consumer_loses_no_message_of_a_batch() {
    let database = database().await;
    database
        .execute("create table inbox (message_id text primary key, topic text not null)")
        .await;
    let inbox = Inbox::new("inbox").unwrap();
    let batch = |id| ["a", "a", "b", "b"].map(|topic| Message::new(message(id).id, topic));
    let new = claim(&inbox, &database, &batch("before")).await.unwrap();
    assert_eq!(new, [true, false, false, false]);

    let widen = "alter table inbox drop constraint inbox_pkey, add primary key (message_id, topic)";
    database.execute(widen).await;
    let new = claim(&inbox, &database, &batch("after")).await.unwrap();
    assert_eq!(new, [true, false, true, false]);
}

#[tokio::test]
async fn a_long_topic_is_cut_unless_it_is_part_of_the_key() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let long = [Message::new(message("a").id, "é".repeat(256))];
    assert_eq!(claim(&inbox, &database, &long).await.unwrap(), [true]);
    assert_eq!(
        database
            .value::<i32>("select length(topic) from inbox")
            .await,
        255
    );

    // PostgreSQL cannot store a NUL character.
    let with_nul = [Message::new(message("b").id, "orders\0")];
    assert_eq!(claim(&inbox, &database, &with_nul).await.unwrap(), [true]);

    let keyed =
        "create table keyed (message_id text, topic varchar(255), unique (topic, message_id))";
    database.execute(keyed).await;
    let result = claim(&Inbox::new("keyed").unwrap(), &database, &long).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Rejected);
}

#[tokio::test]
async fn a_column_can_be_null_unless_it_is_part_of_the_key() {
    let database = database().await;
    let table = "create table inbox (
        tenant text, message_id text, note int default 7, unique (tenant, message_id))";
    database.execute(table).await;
    let inbox = Inbox::new("inbox").unwrap();
    let row = |id, tenant: Option<&str>, note: Option<i32>| {
        message(id)
            .with_optional("tenant", tenant)
            .with_optional("note", note)
    };
    let batch = [row("a", Some("t"), None), row("b", Some("t"), Some(1))];
    assert_eq!(claim(&inbox, &database, &batch).await.unwrap(), [true; 2]);
    let notes =
        database.value::<Vec<Option<i32>>>("select array_agg(note order by note) from inbox");
    assert_eq!(notes.await, [Some(1), None]);
    let result = claim(&inbox, &database, &[row("c", None, None)]).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Rejected);
}

#[tokio::test]
async fn each_message_of_a_batch_stores_its_own_columns() {
    let database = database().await;
    let table = "create table inbox (message_id text unique, note int default 7)";
    database.execute(table).await;
    let inbox = Inbox::new("inbox").unwrap();
    let batch = [message("a"), message("b").with("note", 1), message("c")];
    assert_eq!(claim(&inbox, &database, &batch).await.unwrap(), [true; 3]);
    let notes = "select array_agg(note order by message_id) from inbox";
    assert_eq!(database.value::<Vec<i32>>(notes).await, [7, 1, 7]);
}

#[tokio::test]
async fn a_rejected_id_is_accepted_once_a_migration_has_widened_its_column() {
    let database = database().await;
    let table = "create table inbox (message_id int unique)";
    database.execute(table).await;
    let (inbox, large) = (Inbox::new("inbox").unwrap(), [message("3000000000")]);
    let result = claim(&inbox, &database, &large).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Rejected);

    let widen = "alter table inbox alter message_id type bigint";
    database.execute(widen).await;
    assert_eq!(claim(&inbox, &database, &large).await.unwrap(), [true]);
}

#[tokio::test]
async fn a_required_column_that_a_trigger_fills_needs_no_value() {
    let database = database().await;
    let table = "create table inbox (message_id text unique, who text not null);
        create function fill() returns trigger language plpgsql as
        $$ begin new.who = user; return new; end $$;
        create trigger fill before insert on inbox for each row execute function fill()";
    database.execute(table).await;
    let new = claim(&Inbox::new("inbox").unwrap(), &database, &[message("a")]).await;
    assert_eq!(new.unwrap(), [true]);
}
