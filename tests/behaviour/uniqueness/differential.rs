//! An inbox answers as an ordinary table does, while days pass: real tables, and generated ones.

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};
use serde::Deserialize;
use sqlx::{AssertSqlSafe, Either, PgConnection, Row};

use crate::support::{
    consumer::{ISOLATION_LEVELS, code},
    scenario::{Scenario, message_id},
    seed,
};

/// Two databases that get the same statements. Only the tables of the first are adopted.
struct Twins {
    scenario: Scenario,
    sessions: [PgConnection; 2],
}

impl Twins {
    async fn new() -> Self {
        let scenario = Scenario::empty().await;
        let ordinary = scenario.server.database().await;
        Self {
            sessions: [scenario.app.connect().await, ordinary.connect().await],
            scenario,
        }
    }

    /// Runs statements on both, and returns the answer that they agree on.
    async fn compare(&mut self, isolation: &str, sql: &str) -> Result<Vec<String>, String> {
        let sql = format!("set transaction isolation level {isolation}; {sql}");
        let [inbox, ordinary] = &mut self.sessions;
        let expected = answer(ordinary, &sql).await;
        assert_eq!(
            answer(inbox, &sql).await,
            expected,
            "on {}: {sql}",
            self.scenario.server.clock.now()
        );
        expected
    }
}

/// The first column of each row and the row count of each statement, or the SQLSTATE.
async fn answer(session: &mut PgConnection, sql: &str) -> Result<Vec<String>, String> {
    use futures_util::TryStreamExt;
    let parts = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()))
        .fetch_many(session)
        .map_ok(|part| match part {
            Either::Left(done) => format!("{} rows", done.rows_affected()),
            Either::Right(row) => format!("{:?}", row.get_unchecked::<Option<String>, _>(0)),
        });
    parts.try_collect().await.map_err(|error| code(&error))
}

/// The shape of an inbox table of a public project, with its statements. `$1` is a message's id.
#[derive(Deserialize)]
struct RealTable {
    create: String,
    key: Vec<String>,
    claim: String,
    other_statements: Vec<String>,
    isolation: String,
    expected: String,
}

#[tokio::test]
#[ignore = "slow"]
async fn real_tables_are_adopted_or_refused_and_then_answer_as_before() {
    let mut twins = Twins::new().await;
    let tables: Vec<RealTable> =
        serde_json::from_str(include_str!("../fixtures/tables.json")).unwrap();
    let named = |number: usize, sql: &str| {
        // Both databases must draw the same ids.
        sql.replace("inbox", &format!("t{number}"))
            .replace("gen_random_uuid()", "md5(random()::text)::uuid")
    };
    let deliver = async |twins: &mut Twins, messages: &[u32], with_others: bool| {
        for (number, table) in tables.iter().enumerate() {
            let others = table.other_statements.iter().filter(|_| with_others);
            for sql in others.chain([&table.claim, &table.claim]) {
                for message in messages {
                    let sql =
                        named(number, sql).replace("$1", &format!("'{}'", message_id(*message)));
                    let answer = twins.compare(&table.isolation, &sql).await;
                    assert!(
                        answer.as_ref().err().is_none_or(|code| code == "23505"),
                        "{sql}: {answer:?}"
                    );
                }
            }
        }
    };
    for (number, table) in tables.iter().enumerate() {
        twins
            .compare(
                "read committed",
                &format!("set seed = 0; {}", named(number, &table.create)),
            )
            .await
            .unwrap();
    }
    deliver(&mut twins, &[1, 2, 3], false).await;
    for (number, table) in tables.iter().enumerate() {
        adopt_as_expected(&twins.scenario, &format!("t{number}"), table).await;
    }
    for (days, messages) in [
        (0, &[1, 4][..]),
        (2, &[2, 5, 6]),
        (1, &[3, 5, 7]),
        (1, &[6, 7, 8]),
        (1, &[8, 9]),
    ] {
        twins.scenario.skip_days(days);
        deliver(&mut twins, &messages[..1], false).await;
        twins.scenario.run().await;
        deliver(&mut twins, &messages[1..2], false).await;
        deliver(&mut twins, messages, true).await;
    }
    assert!(
        !twins.scenario.exists("t0_adopted").await,
        "the old tables have expired"
    );
}

async fn adopt_as_expected(scenario: &Scenario, name: &str, table: &RealTable) {
    let adopt = [
        "adopt",
        "--inbox",
        name,
        "--json",
        "--retention=2d",
        "--removal-delay=0s",
        "--ahead=2",
    ];
    let run = async |flags: &[&str]| scenario.inboxd(&[&adopt, flags].concat()).run().await;
    let reason = match table.expected.as_str() {
        "adopted" => {
            let key = &run(&["--yes"]).await.success().json()["status"]["inboxes"][0]["key"];
            return assert_eq!(*key, serde_json::json!(table.key), "{}", table.create);
        }
        "refused: a function uses its row type" => "row type",
        "refused: a foreign key references it" => "references the table",
        _ => "--key",
    };
    let before = scenario.admin.schema(&[]).await;
    let report = run(&["--dry-run"]).await;
    assert_eq!(report.code, Some(1), "{report:?}");
    let findings = report.json()["findings"].to_string();
    assert!(findings.contains(reason), "{findings}");
    run(&["--yes"]).await.fails(1, reason);
    assert_eq!(scenario.admin.schema(&[]).await, before);
    if reason == "--key" {
        let key = table.key.join(",");
        let mut flags = vec!["--yes", "--key", &key];
        if table.expected != "adopted with --key" {
            // The application fills a second key.
            run(&flags).await.fails(1, "--accept-differences");
            flags.push("--accept-differences");
        }
        run(&flags).await.success();
    }
}

const TYPES: &str = "create extension citext; create type mood as enum ('a', 'b');
    create domain code as varchar(9) check (value <> ''); create domain feeling as mood";

/// Types with values, some of which are equal although they are written differently.
const KEY_TYPES: [(&str, [&str; 3]); 16] = [
    (
        "uuid",
        [
            "00000000000000000000000000000000",
            "ffffffffffffffffffffffffffffffff",
            "0199a0c553c47d2c9f3e6f2f6c1b8a10",
        ],
    ),
    ("text", ["", "é", "É"]),
    ("varchar(9) collate \"POSIX\"", ["a", "a ", "b"]),
    ("char(3)", ["a", "a ", "b"]),
    ("citext", ["a", "A", "b"]),
    ("code", ["a", "b", ""]),
    ("smallint", ["-1", "0", "1"]),
    ("bigint", ["1", "4294967296", "-1"]),
    ("numeric", ["1", "1.00", "NaN"]),
    ("float8", ["0", "-0", "1"]),
    ("bytea", ["a", "\\x61", "\\x00"]),
    (
        "timestamptz",
        ["2020-01-01 00:00Z", "2020-01-01 01:00+01", "infinity"],
    ),
    ("jsonb", ["[1]", "[1.0]", "null"]),
    ("boolean", ["t", "yes", "f"]),
    ("mood", ["a", "b", "a"]),
    ("feeling", ["a", "b", "b"]),
];

/// The guard's own names, keywords, and characters that mean something to it.
const NAMES: [&str; 16] = [
    "hash",
    "known",
    "day",
    "new",
    "stored",
    "bucket",
    "found",
    "leaf",
    "later",
    "until",
    "offset",
    "MessageId",
    "a b",
    "%s $1",
    "$body$ {inbox}",
    "it's \"\"q\"\"",
];

const OTHER_COLUMNS: [&str; 7] = [
    "bigserial unique",
    "int generated always as identity (increment 3) unique",
    "int generated by default as identity",
    "int generated always as (amount * 2) stored",
    "text not null default 'x'",
    "int[] default '{1}'",
    "json",
];

struct GeneratedTable {
    name: String,
    key: Vec<(String, [&'static str; 3])>,
    create: String,
}

impl GeneratedTable {
    /// The first column of its key has the type of this number.
    fn new(number: usize, random: &mut StdRng) -> Self {
        let mut names = NAMES.map(|name| format!("\"{name}\"")).to_vec();
        names.shuffle(random);
        let name = format!("\"{}\"", NAMES[number]);
        let mut columns = vec![
            "gone int".to_owned(),
            "amount int not null check (amount >= 0)".into(),
        ];
        let mut key = Vec::new();
        let count = random.random_range(0..3);
        for (type_name, values) in [&KEY_TYPES[number]]
            .into_iter()
            .chain(KEY_TYPES.sample(random, count))
        {
            let column = names.pop().unwrap();
            columns.push(format!("{column} {type_name}"));
            key.push((column, *values));
        }
        columns.extend(
            OTHER_COLUMNS
                .sample(random, 2)
                .map(|rest| format!("{} {rest}", names.pop().unwrap())),
        );
        columns.shuffle(random);
        let mut table = Self {
            name: name.clone(),
            key,
            create: String::new(),
        };
        let kind = ["primary key", "unique"].choose(random).unwrap();
        table.create = format!(
            "create table {name} ({}, {kind} ({})); alter table {name} drop gone",
            columns.join(", "),
            table.key_columns()
        );
        table
    }

    fn key_columns(&self) -> String {
        Vec::from_iter(self.key.iter().map(|(name, _)| name.as_str())).join(", ")
    }

    fn values(&self, random: &mut StdRng) -> String {
        let value = |(_, values): &(_, [&str; 3])| match random.random_ratio(1, 30) {
            true => "null".to_owned(),
            false => format!("'{}'", values.choose(random).unwrap()),
        };
        Vec::from_iter(self.key.iter().map(value)).join(", ")
    }

    fn statement(&self, random: &mut StdRng) -> String {
        let (name, key, amount) = (&self.name, self.key_columns(), random.random_range(-1..30));
        let [first, second, third] = [(); 3].map(|()| self.values(random));
        let insert = format!("insert into {name} as t (amount, {key}) values ({amount}, {first})");
        let (row, found) = ("to_jsonb(t) - 'inbox_day'", format!("({key}) = ({first})"));
        match random.random_range(0..9) {
            0 => insert,
            1 | 2 => format!("{insert} on conflict do nothing"),
            3 => format!(
                "{insert}, (1, {second}), (2, {third}) on conflict do nothing returning {row}"
            ),
            4 => format!("{insert} on conflict do nothing; select 1 / 0"),
            5 => format!("update {name} as t set amount = {amount} where {found} returning {row}"),
            6 => format!("update {name} set ({key}) = row({key})"),
            7 => format!("delete from {name} as t where {found} returning {row}"),
            // As text, because 1 and 1.00 are equal in jsonb, and could come in either order.
            _ => format!("select ({row})::text from {name} as t order by 1"),
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn generated_tables_answer_as_ordinary_ones() {
    let mut random = StdRng::seed_from_u64(seed());
    let mut twins = Twins::new().await;
    twins.compare("read committed", TYPES).await.unwrap();
    let tables =
        Vec::from_iter((0..KEY_TYPES.len()).map(|number| GeneratedTable::new(number, &mut random)));
    let mut successes = 0;
    for round in 0..14 {
        for table in &tables {
            if round == 0 {
                twins
                    .compare("read committed", &table.create)
                    .await
                    .unwrap();
            } else if round == 1 {
                let inbox = format!("--inbox={}", table.name);
                let key = format!("--key={}", table.key_columns());
                let mut adopt = vec!["adopt", "--yes", "--retention=50d", "--ahead=2", &inbox];
                // A key that can be null is not preferred to a serial column.
                if !table.create.contains("primary key") {
                    adopt.push(&key);
                }
                twins.scenario.ok(&adopt).await;
            }
            for _ in 0..12 {
                let isolation = ISOLATION_LEVELS.choose(&mut random).unwrap();
                let statement = table.statement(&mut random);
                successes += usize::from(twins.compare(isolation, &statement).await.is_ok());
            }
        }
        twins
            .scenario
            .skip_days(*[-1, 1, 1, 1, 3].choose(&mut random).unwrap());
        if round > 0 && random.random() {
            assert_eq!(twins.scenario.run().await.failures(), [""; 0]);
        }
    }
    // Both databases would also agree if every statement were malformed.
    assert!(successes > 500, "{successes}");
}
