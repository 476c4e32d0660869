"""The tables that are compared, with their keys and their cleanup.

Each is called `inbox`, in a schema of its own. Messages are numbered, and a key follows from its
number, so that all tables get the same messages and any message can be delivered again.
"""
from dataclasses import dataclass
from pathlib import Path

from server import wait, wait_until

RECIPES = Path(__file__).resolve().parent / "recipes"
# pg_partman is plain SQL, so PostgreSQL 18 can load Debian's package for 15.
PARTMAN_FILES = "/usr/share/postgresql/15"
OTHER_COLUMNS = "topic varchar(255) not null, processed_at timestamptz not null default now()"


@dataclass(frozen=True)
class Key:
    definition: str
    columns: str
    values: str  # SQL, with {0} for the message's number


RANDOM = Key("message_id uuid", "message_id", "md5({0}::text)::uuid")
ASCENDING = Key("message_id uuid", "message_id", "uuid_v7({0})")
TEXT = Key("consumer text, id text", "consumer, id", "'billing', md5({0}::text)")


def define_uuid_v7(server, per_day):
    """Message 0 is created at the clock's first midnight, and the others follow evenly.

    An id is the time, `70008` for version and variant, and the number.
    """
    start_ms = int(server.clock.midnight.timestamp()) * 1000
    server.sql(f"""
        create function uuid_v7(number bigint) returns uuid language sql immutable
        return (lpad(to_hex({start_ms} + number * 86400000 / {per_day}), 12, '0')
                || '70008' || lpad(to_hex(number), 15, '0'))::uuid""")


@dataclass(frozen=True)
class Table:
    schema: str
    name: str
    key: Key = RANDOM
    database: str = "postgres"

    def create(self, server, retention):
        server.sql(f"create schema {self.schema}",
                   f"""create table inbox ({self.key.definition}, {OTHER_COLUMNS},
                                           primary key ({self.key.columns}))""", table=self)

    def clean_at_night(self, server, retention):
        pass

    def clean_each_step(self, sql, retention):
        pass

    def insert(self, number, source=""):
        """The consumer's statement. With a `from` clause as its source it inserts many rows."""
        values = f"{self.key.values.format(number)}, 'orders'"
        rows = f"select {values} {source}" if source else f"values ({values})"
        return f"insert into inbox ({self.key.columns}, topic) {rows} on conflict do nothing"

    def fill(self, first, end, order=""):
        """Statements that insert new messages in bulk."""
        return (self.insert("n", f"from generate_series({first}, {end - 1}) as n {order}"),)


class NightlyDelete(Table):
    def clean_at_night(self, server, retention):
        server.sql(f"delete from inbox where processed_at < current_date - {retention}",
                   "select pg_stat_force_next_flush()", table=self)


class SmallDeletes(Table):
    def create(self, server, retention):
        super().create(server, retention)
        server.sql("create index on inbox (processed_at)", table=self)

    def clean_each_step(self, sql, retention):
        # With the model's coarse statistics, the planner would sometimes ignore the index.
        sql("set enable_seqscan = off",
            f"delete from inbox where processed_at < now() - interval '{retention} days'",
            "reset enable_seqscan")


class BatchedDelete(Table):
    """The nightly job deletes a day in 480 transactions, and autovacuum follows."""

    def create(self, server, retention):
        super().create(server, retention)
        # With the default of 0.2, autovacuum would come only every second night.
        share = 0.9 / (retention + 1)
        server.sql("create index on inbox (processed_at)",
                   f"alter table inbox set (autovacuum_vacuum_scale_factor = {share})", table=self)

    def clean_at_night(self, server, retention):
        vacuums = "select pg_stat_get_autovacuum_count('inbox'::regclass)"
        with server.session(self) as sql:
            before = sql(vacuums)
            for minute in range(0, 24 * 60, 3):
                start = f"current_date - {retention + 1} + interval '{minute} minutes'"
                sql(f"""delete from inbox where processed_at >= {start}
                            and processed_at < {start} + interval '3 minutes'""")
            sql("select pg_stat_force_next_flush()")
            wait_until(lambda: sql(vacuums) != before, "autovacuum", interval=0.5)


class Partman(Table):
    def create(self, server, retention):
        server.sql(f"""
            create schema {self.schema};
            create table inbox ({self.key.definition}, {OTHER_COLUMNS},
                primary key ({self.key.columns}, processed_at)) partition by range (processed_at);
            set extension_control_path = '{PARTMAN_FILES}';
            create extension pg_partman schema public;
            select create_parent('{self.schema}.inbox', 'processed_at', 'native', 'daily');
            update part_config set retention = '{retention} days', retention_keep_table = false,
                infinite_time_partitions = true""", table=self)

    def clean_at_night(self, server, retention):
        server.sql("select run_maintenance()")


class ByHand(Table):
    """One of the recipes in `recipes/`. Its file has the name of its schema."""

    def create(self, server, retention):
        server.sql(f"create schema {self.schema}", table=self)
        server.sql_file(RECIPES / f"{self.schema}.sql", self)
        self.clean_at_night(server, retention)
        self.check_uniqueness(server)

    def clean_at_night(self, server, retention):
        server.sql_file(RECIPES / "daily.sql", self, retention=retention)

    def fill(self, first, end, order=""):
        """The trigger is left out, because it is slow and a lock for each row would overflow."""
        return ("set session_replication_role = replica", *super().fill(first, end, order),
                "reset session_replication_role")

    def check_uniqueness(self, server):
        """Four clients send the same messages at once, two of them into tomorrow."""
        messages, script = 50, server.folder / "same_messages"
        script.write_text(f"""
            \\set number :number + 1
            begin;
            insert into inbox (message_id, topic, inbox_day)
            values ({RANDOM.values.format(":number")}, 'orders', current_date + :client_id % 2)
            on conflict do nothing;
            \\sleep 2 ms
            commit;""")
        wait(server.spawn(["pgbench", "-n", "-c4", f"-t{messages}", "-Dnumber=0", "-f", script],
                          self, stdout=server.log, stderr=server.log))
        rows = int(server.sql("select count(*) from inbox", table=self))
        assert rows == messages, f"{self.name}: {messages} messages have left {rows} rows"
        server.sql("truncate inbox", table=self)


class KeyTable(ByHand):
    def create(self, server, retention):
        super().create(server, retention)
        server.sql("truncate inbox_keys", table=self)

    def clean_at_night(self, server, retention):
        super().clean_at_night(server, retention)
        server.sql(f"delete from inbox_keys where inbox_day < current_date - {retention}",
                   "select pg_stat_force_next_flush()", table=self)

    def fill(self, first, end, order=""):
        keys = (f"insert into inbox_keys select {self.key.values.format('n')}, current_date "
                f"from generate_series({first}, {end - 1}) as n {order}")
        return keys, *super().fill(first, end)


class Inboxd(Table):
    def create(self, server, retention):
        if self.key == TEXT:
            super().create(server, retention)
            command = ["adopt", "--yes"]
        else:
            server.sql(f"create schema {self.schema}", table=self)
            column = "message_id" if self.key == ASCENDING else "inbox_day"
            command = ["init", f"--partition-by={column}"]
        # Retention counts from a day's closing. With an hour less, the one run of a night removes
        # the same day as the other tables do. inboxd takes no less than a day.
        server.inboxd(*command, f"--inbox={self.schema}.inbox", f"--partition-schema={self.schema}",
                      f"--retention={max(retention * 24 - 1, 24)}h", "--removal-delay=0s",
                      database=self.database)

    def clean_at_night(self, server, retention):
        server.inboxd("run", f"--inbox={self.schema}.inbox", database=self.database)

    def fill(self, first, end, order=""):
        """`copy` would pass the guard, but writes other WAL and pages than an insert does."""
        off, on = self.without_guard()
        latest = "select setval('inbox_latest', current_date - date 'epoch')"
        inserts = super().fill(first, end, order)
        return inserts if self.key == ASCENDING else (off, *inserts, on, latest)

    def without_guard(self):
        """A statement that switches the guard off, and one that switches it on again.

        They edit the catalog, so that no run notices it and rebuilds the filter.
        """
        edit = ("update pg_proc set prosrc = replace(prosrc, E'\\n{}\\n', E'\\n{}\\n') "
                "where oid = to_regproc('inbox_guard')")
        return edit.format("begin", "begin return new;"), edit.format("begin return new;", "begin")


ORDINARY = NightlyDelete("ordinary", "nightly DELETE")
SMALL_DELETES = SmallDeletes("small_deletes", "small deletes")
BATCHED_DELETE = BatchedDelete("batched", "batched DELETE")
PARTMAN = Partman("partman", "pg_partman")
SEARCHING_TRIGGER = ByHand("searching_trigger", "searching trigger")
KEY_TABLE = KeyTable("key_table", "key table")
INBOXD = Inboxd("guarded", "inboxd")
ORDINARY_V7 = NightlyDelete("ordinary_v7", "UUIDv7, nightly DELETE", ASCENDING)
BATCHED_DELETE_V7 = BatchedDelete("batched_v7", "UUIDv7, batched DELETE", ASCENDING)
INBOXD_V7 = Inboxd("inboxd_v7", "UUIDv7, inboxd", ASCENDING)
ORDINARY_TEXT = NightlyDelete("ordinary_text", "text key, nightly DELETE", TEXT)
INBOXD_TEXT = Inboxd("guarded_text", "text key, inboxd", TEXT)
BASELINE = Inboxd("guarded", "another build of inboxd", database="baseline")

RIVALS = ORDINARY, PARTMAN, SEARCHING_TRIGGER, KEY_TABLE, INBOXD
COMPARED = *RIVALS, SMALL_DELETES, ORDINARY_V7, INBOXD_V7

NEWEST_FILTER = """
    select max(oid) from pg_class
    where relname like '%filter%' and relkind = 'r'
        and relnamespace = current_schema::regnamespace"""
