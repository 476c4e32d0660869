//! The steps under "Damaged indexes", as `docs/troubleshooting.md` prints them.

use std::collections::BTreeSet;

use crate::support::{
    docs::section,
    indexes::{deliver_text_ids, with_changed_collation, without_index},
    scenario::{FIRST_PARTITION, Scenario, attempt, insert, message_id},
};

/// Somebody who follows the steps in a `psql` that continues after an error.
struct Reader<'a> {
    scenario: &'a Scenario,
    steps: String,
    /// The names that the reader has given to the tables with the extra rows.
    saved: Vec<String>,
}

impl<'a> Reader<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        Self {
            scenario,
            steps: section("troubleshooting.md", "Damaged indexes"),
            saved: Vec::new(),
        }
    }

    /// The code in the steps that begins with `start`.
    fn code(&self, start: &str) -> &str {
        let spans = self.steps.split('`');
        let mut code = spans.map(|span| span.trim_start_matches("sql\n"));
        code.find(|code| code.starts_with(start)).expect(start)
    }

    /// Returns the rows and the errors that `psql` prints.
    async fn psql(&self, input: &str) -> String {
        // The planner prefers the damaged indexes, as it does for a large inbox.
        let script = r#"psql -XAtq "$DATABASE_URL" 2>&1 <<<"$INPUT""#;
        let options = "-c enable_hashagg=off -c random_page_cost=0";
        let variables = [("INPUT", input), ("PGOPTIONS", options)];
        String::from_utf8(self.scenario.shell(script, &variables).await.stdout).unwrap()
    }

    fn set_key(&self, columns: &str) -> String {
        self.code("\\set key")
            .replace("consumer, message_id", columns)
    }

    /// Tries the reindex. If it fails, this returns the commands that set the variables.
    async fn try_reindex(&self, inbox: &str) -> Option<String> {
        let reindex = self.code("reindex").replace("inbox", inbox);
        let details = self.code("\\errverbose");
        let output = self.psql(&format!("{reindex};\n{details}")).await;
        if !output.contains("ERROR") {
            return None;
        }
        let field = |label: &str, end: &str| {
            let (_, rest) = output.split_once(label).expect(&output);
            rest.split(end).next().unwrap().trim()
        };
        let partition = [field("SCHEMA NAME:", "\n"), field("TABLE NAME:", "\n")].join(".");
        let set_partition = self
            .code("\\set partition")
            .replace("inboxd_partitions.inbox_2026_12_22", &partition);
        let set_key = self.set_key(field("Key (", ")=("));
        Some(format!("{set_partition}\n{set_key}\n"))
    }

    async fn move_extra_rows(&self, variables: &str) -> String {
        let script = self.code("set enable_indexscan");
        self.psql(&format!("{variables}{script}")).await
    }

    async fn rename_extra_rows(&mut self) {
        let name = format!("saved_{}", self.saved.len());
        let rename = format!("alter table extra_rows rename to {name}");
        self.scenario.app.execute(&rename).await;
        self.saved.push(name);
    }

    /// Follows all steps, and returns the keys that are in two partitions.
    async fn follow_steps(&mut self, inbox: &str, key: &str) -> Vec<String> {
        for _ in 0..5 {
            let Some(variables) = self.try_reindex(inbox).await else {
                let query = self.code("select :key").replace("inbox", inbox);
                let keys = self.psql(&format!("{}\n{query}", self.set_key(key))).await;
                return keys.lines().map(str::to_owned).collect();
            };
            assert_eq!(self.move_extra_rows(&variables).await, "");
            self.rename_extra_rows().await;
        }
        panic!("the reindex of {inbox} keeps failing");
    }

    /// The rows of these tables, and those that have been saved.
    async fn rows(&self, tables: &[&str]) -> Vec<String> {
        let saved = self.saved.iter().map(String::as_str);
        let mut rows = Vec::new();
        for table in tables.iter().copied().chain(saved) {
            let query = format!("select array(select stored::text from {table} as stored)");
            rows.extend(self.scenario.app.value::<Vec<String>>(&query).await);
        }
        rows.sort();
        rows
    }
}

const ADOPT_JOBS: [&str; 4] = ["adopt", "--inbox=jobs", "--yes", "--ahead=2"];

/// Adopts the table `jobs`, in which the finished job `a` then gets a pending twin. Its key can be
/// null.
async fn adopt_damaged_jobs(scenario: &Scenario) {
    let table = r#"create table jobs ("Job Id" text unique, status text, result int);
        insert into jobs values ('b', 'done', 2), (null, 'done', 3), (null, 'done', 4)"#;
    scenario.app.execute(table).await;
    scenario.ok(&ADOPT_JOBS).await;
    let twins = "insert into jobs values ('a', 'pending', null), ('a', 'done', 1)";
    without_index(scenario, "inboxd_partitions.jobs_adopted", twins).await;
}

#[tokio::test]
async fn the_steps_delete_no_row_without_a_copy_in_two_inboxes_one_after_the_other() {
    let scenario = Scenario::inbox_with(&["--ahead=2"]).await;
    adopt_damaged_jobs(&scenario).await;
    // The messages 1 and 4 get twice into one partition, and 2 into two partitions.
    without_index(&scenario, FIRST_PARTITION, &[1, 2].map(insert).join(";")).await;
    scenario.skip_days(1);
    let inserts = [2, 4, 4].map(insert).join(";");
    without_index(&scenario, "inbox_2027_03_02", &inserts).await;
    let mut reader = Reader::new(&scenario);
    let before = reader.rows(&["inbox", "jobs"]).await;

    let doubled = reader.follow_steps("inbox", "message_id").await;
    assert_eq!(doubled, [message_id(2).to_string()]);
    assert_eq!(reader.saved.len(), 2);

    // The reader has not renamed the last table of the first inbox.
    let restore_name = "alter table saved_1 rename to extra_rows";
    scenario.app.execute(restore_name).await;
    reader.saved.pop();
    let variables = reader.try_reindex("jobs").await.unwrap();
    let output = reader.move_extra_rows(&variables).await;
    assert!(output.contains("already exists"), "{output}");
    reader.rename_extra_rows().await;
    assert_eq!(reader.rows(&["inbox", "jobs"]).await, before);

    assert_eq!(reader.follow_steps("jobs", r#""Job Id""#).await, [""; 0]);
    assert_eq!(reader.rows(&["inbox", "jobs"]).await, before);
    let jobs = "insert into jobs values ('a'), ('b') on conflict do nothing";
    let redeliveries = format!("{jobs}; {}", [1, 2, 4].map(insert).join(";"));
    assert_eq!(attempt(&scenario.app, &redeliveries).await, Ok(0));
}

#[tokio::test]
async fn the_steps_save_the_status_and_the_result_of_a_finished_message() {
    let scenario = Scenario::empty().await;
    adopt_damaged_jobs(&scenario).await;
    let mut reader = Reader::new(&scenario);
    reader.follow_steps("jobs", r#""Job Id""#).await;

    let rows = r#"select array(select concat_ws(' ', status, result) from (
        table jobs union all table saved_0) as both_rows where "Job Id" = 'a')"#;
    let rows = BTreeSet::from_iter(scenario.app.value::<Vec<String>>(rows).await);
    assert_eq!(rows, ["done 1", "pending"].map(String::from).into());
    assert_eq!(attempt(&scenario.app, "table saved_0").await, Ok(1));
}

#[tokio::test]
async fn the_steps_spare_an_id_that_a_partitioned_table_had_twice_before_its_adoption() {
    let scenario = Scenario::empty().await;
    let table = "create table jobs (message_id text, at date, primary key (message_id, at))
            partition by range (at);
        create table jobs_2027 partition of jobs for values from ('2027-01-01') to ('2028-01-01');
        insert into jobs values ('a', '2027-02-01'), ('a', '2027-02-02')";
    scenario.app.execute(table).await;
    let twins = "insert into jobs values ('b', '2027-02-01'), ('b', '2027-02-01')";
    without_index(&scenario, "jobs_2027", twins).await;
    let adopt = [&ADOPT_JOBS[..], &["--key=message_id"]].concat();
    scenario.ok(&adopt).await;

    let mut reader = Reader::new(&scenario);
    assert_eq!(reader.follow_steps("jobs", "message_id").await, [""; 0]);
    let ids = "select string_agg(message_id, ' ' order by message_id) from jobs";
    assert_eq!(scenario.app.value::<String>(ids).await, "a a b");
}

#[tokio::test]
async fn after_a_change_of_the_collation_the_steps_list_all_doubled_messages() {
    let Some(scenario) = with_changed_collation().await else {
        return;
    };
    let across = deliver_text_ids(&scenario, 1, 1000).await;
    let within = deliver_text_ids(&scenario, 1001, 2000).await;
    assert!(across > 0 && within > 0, "{across}, {within}");

    let mut reader = Reader::new(&scenario);
    let listed = reader.follow_steps("inbox", "consumer, message_id").await;
    let saved = reader.rows(&[]).await;
    assert_eq!((listed.len() + saved.len()) as u64, across + within);
    scenario.live_days(1).await;
    let counted = format!("inbox: {} messages were accepted twice", listed.len());
    assert_eq!(scenario.problems().await, [counted]);
    assert_eq!(deliver_text_ids(&scenario, 1, 2000).await, 0);
}
