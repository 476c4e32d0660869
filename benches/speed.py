"""Times inserts. An ordinary table and its rivals take turns on one server, at noon.

With --nights, nights follow, in which the service builds a filter while messages go on.
"""
import contextlib
import os
import re
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

import tables
from server import Server, cores_kept_awake, private_server, progress, wait, wait_until
from tables import NEWEST_FILTER

NUMBER = ":number::bigint"
WITH_WORK = """
    \\set account random(1, 100000)
    begin;
    {insert};
    update accounts set balance = balance + 1 where id = :account;
    commit;"""
CREATE_ACCOUNTS = ("create table accounts (id int primary key, balance int default 0)",
                   "insert into accounts select generate_series(1, 100000)")
SELECT_FIRST = f"""
    begin;
    select from inbox where message_id = {tables.RANDOM.values.format(NUMBER)};
    {{insert}};
    commit;"""
UPDATE = f"""
    update inbox set topic = 'done' where message_id = {tables.RANDOM.values.format(NUMBER)};"""

SORTED = "order by 1, 2"
BATCH_TURN_FACTOR = 10  # batches are so fast that a usual turn would be over at once
CONTROL_SECONDS = 30  # the most time for which messages are watched after a night's run


@dataclass(frozen=True)
class Load:
    name: str
    script: str = "{insert};"
    compared: tuple = tables.RIVALS  # the first is the base for the others
    batch: int = 1
    is_replay: bool = False
    is_update: bool = False


class Message(NamedTuple):
    ended: float  # in Unix time
    ms: float
    ms_since_due: float  # with --rate, this includes the wait for a free client


PAIR = tables.ORDINARY, tables.INBOXD
EXACT = tuple(table for table in tables.RIVALS if table is not tables.PARTMAN)
LOADS = {
    "work": Load("message with its work", WITH_WORK),
    "new": Load("new id alone"),
    "batch": Load("batch of 200", batch=200),
    "replay": Load("replay of yesterday", compared=EXACT, is_replay=True),
    "select": Load("select, then insert", SELECT_FIRST, PAIR),
    "update": Load("update by key", UPDATE, PAIR, is_update=True),
    "v7": Load("UUIDv7 with its work", WITH_WORK, (tables.ORDINARY_V7, tables.INBOXD_V7)),
    "text": Load("new text key alone", compared=(tables.ORDINARY_TEXT, tables.INBOXD_TEXT)),
}


def latencies(milliseconds):
    times = sorted(milliseconds)
    return {"p99_ms": times[len(times) * 99 // 100], "longest_ms": times[-1]}


def read_logs(folder):
    """Returns the messages in pgbench's logs."""
    rows = (map(int, line.split())
            for log in folder.iterdir() for line in log.read_text().splitlines())
    return [Message(second + us / 1e6, (total_us - sum(lag_us)) / 1000, total_us / 1000)
            for _, _, total_us, _, second, us, *lag_us in rows]


def choose_loads(options):
    """The loads that the options name, each with the tables that take turns."""
    loads = [LOADS[name] for name in options.loads]
    if options.baseline:
        return [replace(load, compared=(tables.BASELINE, tables.INBOXD))
                for load in loads if tables.INBOXD in load.compared]
    if not options.rivals:
        return [replace(load, compared=(load.compared[0], load.compared[-1])) for load in loads]
    return loads


class Comparison:
    """A server with the given tables. Each has all days of the retention, and half of today."""

    def __init__(self, server, compared, retention, options):
        self.server, self.retention, self.options = server, retention, options
        self.per_day = options.messages // retention
        self.next_number = dict.fromkeys(compared, retention * self.per_day + self.per_day // 2)
        self.unused_number = options.messages

    def fill(self):
        server = self.server
        server.clock.set(days=-1, hours=12)  # an adopted table takes the rows of two days
        server.start(fsync="off", full_page_writes="off", max_wal_size="2GB", work_mem="256MB")
        server.sql("create database baseline")
        for table in tables.INBOXD, tables.BASELINE:
            server.sql("create extension pg_prewarm", *CREATE_ACCOUNTS, table=table)
        tables.define_uuid_v7(server, self.per_day)
        for table in self.next_number:
            table.create(server, self.retention)
        for day in range(self.retention + 1):
            progress(f"filling day {day} of {self.retention}")
            server.clock.set(days=day, hours=0.1)
            # Sorted keys are faster. Those of today leave the index as full as in real life.
            order = SORTED if day < self.retention else ""
            for table, noon in self.next_number.items():
                table.clean_at_night(server, self.retention)
                first = day * self.per_day
                server.sql(*table.fill(first, min(first + self.per_day, noon), order), table=table)
        for table in tables.INBOXD, tables.BASELINE:
            server.sql("vacuum analyze", table=table)
        server.stop(signal.SIGINT)
        server.clock.set(days=self.retention, hours=12)

    def compare(self, load):
        """Returns the turns of each table."""
        progress(load.name)
        turns = {table.name: [] for table in load.compared}
        for run in range(self.options.runs):
            # The order changes, because the machine's speed may drift.
            for table in load.compared[::-1] if run % 2 else load.compared:
                turns[table.name].append(self.take_turn(table, load, run))
        return turns

    def take_turn(self, table, load, run):
        options, first = self.options, self.next_number[table]
        messages = options.turn * (BATCH_TURN_FACTOR if load.batch > 1 else 1)
        if load.is_replay:  # a duplicate moves to today, so each can be used once
            messages = min(messages, self.per_day // options.runs)
            first = (self.retention - 1) * self.per_day + run * messages
        elif load.is_update:  # of today's first messages, as a worker does
            messages, first = min(messages, self.per_day // 2), self.retention * self.per_day
        elif table.key == tables.ASCENDING:  # the ids must stay within today
            messages = min(messages, self.per_day // 2 // options.runs)
        statements = max(messages // options.clients // load.batch, 1)
        sent = statements * options.clients * load.batch
        new = 0 if load.is_replay or load.is_update else sent
        self.next_number[table] += new
        expected_rows = self.count_rows(table) + new
        self.warm(table)
        before = self.server.cpu_seconds()
        with self.send(table, load, first, f"--transactions={statements}") as (_, result):
            pass
        del result["messages"]
        result["cpu_us"] = (self.server.cpu_seconds() - before) * 1e6 / sent
        wait_until(lambda: self.count_rows(table) == expected_rows, f"{new} new rows", seconds=60)
        return result

    def count_rows(self, table):
        """Reads the statistics, which a session updates soon after its end."""
        return int(self.server.sql("""
            select sum(n_tup_ins - n_tup_del) from pg_stat_user_tables
            where schemaname = current_schema and relname <> 'inbox_keys'""", table=table))

    def warm(self, table):
        """Loads indexes and filter, as if the server had no other table. The newest come last."""
        self.server.sql("""
            select pg_prewarm(oid) from pg_class
            where relnamespace = current_schema::regnamespace
                and (relkind = 'i' or relkind = 'r' and relname like '%filter%')
            order by oid""", "checkpoint", table=table)

    @contextlib.contextmanager
    def send(self, table, load, first, *limits):
        """Yields a running pgbench, and a dictionary that has its results after the block."""
        clients, result = self.options.clients, {}
        insert = table.insert(NUMBER) if load.batch == 1 else table.insert(
            f"({NUMBER} + n)", f"from generate_series(0, {load.batch - 1}) as n")
        script = self.server.folder / "script"
        script.write_text(f"""
            \\set number {first} + (:sent * {clients} + :client_id) * {load.batch}
            \\set sent :sent + 1
            {load.script.format(insert=insert)}""")
        with tempfile.TemporaryDirectory(dir=self.server.folder) as logs:
            pgbench = self.server.spawn(
                ["pgbench", "-n", "-Mprepared", f"-c{clients}", "-j2", "-Dsent=0", *limits,
                 "-f", script, "--log", f"--log-prefix={logs}/log"],
                table, stdout=subprocess.PIPE, stderr=self.server.log, text=True)
            try:
                yield pgbench, result
                output = pgbench.stdout.read()
                wait(pgbench)
            finally:
                pgbench.kill()
            result["messages"] = read_logs(Path(logs))
        result.update(latencies(message.ms for message in result["messages"]))
        result["rate"] = float(re.search(r"tps = ([\d.]+)", output)[1]) * load.batch

    def send_during(self, meanwhile, table, load, *limits):
        """Sends new messages until `meanwhile` returns, and returns the results."""
        self.unused_number += 10**9
        has_sent = """select count(*) from pg_stat_activity
                      where application_name = 'pgbench' and query ~ '^(insert|commit)'"""
        with (cores_kept_awake(),
              self.send(table, load, self.unused_number, "-T86400", *limits) as (pgbench, result)):
            wait_until(lambda: self.server.sql(has_sent) != "0", "the first message", seconds=60)
            meanwhile()
            pgbench.send_signal(signal.SIGALRM)  # as if its time were over
        return result

    def longest_message_ms(self, meanwhile):
        self.warm(tables.INBOXD)
        return self.send_during(meanwhile, tables.INBOXD, LOADS["work"])["longest_ms"]

    def spend_night(self, run):
        """Completes the day, and lets the service close it."""
        progress(f"night {run + 1}")
        table, night = tables.INBOXD, {}
        rows = self.server.sql("select count(*) from inbox where inbox_day = current_date",
                               table=table)
        first = -(run + 1) * self.per_day  # no turn has used negative numbers
        self.server.sql("set work_mem = '256MB'",
                        *table.fill(first + int(rows), first + self.per_day, SORTED), table=table)
        self.server.clock.set(days=self.retention + 1 + run, hours=0.1)
        night["longest_ms"] = self.longest_message_ms(lambda: night.update(self.serve()))
        control_seconds = min(night["seconds"], CONTROL_SECONDS)
        night["control_ms"] = self.longest_message_ms(lambda: time.sleep(control_seconds))
        return night

    def serve(self):
        """Runs the service until its first run is over."""
        runs = "select count(finished_at) from inboxd.runs"
        with self.server.session(tables.INBOXD) as sql:
            old_runs, old_filter, started = sql(runs), sql(NEWEST_FILTER), time.monotonic()
            service = self.server.start_inboxd("serve", f"--inbox={tables.INBOXD.schema}.inbox",
                                               INBOXD_HTTP__LISTEN="127.0.0.1:0")
            try:
                wait_until(lambda: service.poll() is not None or sql(runs) != old_runs, "a run")
                assert sql(NEWEST_FILTER) != old_filter, "the service has built no filter"
                status = Path(f"/proc/{service.pid}/status").read_text()
                return {"seconds": time.monotonic() - started,
                        "memory_mb": int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 / 1e6}
            finally:
                service.terminate()
                service.wait()


def measure(options):
    """Returns the loads and the nights of each retention."""
    least = 2 * max(options.retention) * options.runs * options.clients
    if options.messages < least:
        raise SystemExit(f"a day has too few messages for all turns: use --messages {least}")
    Server.baseline = options.baseline and options.baseline.resolve()
    loads = choose_loads(options)
    if not loads:
        raise SystemExit("--baseline needs a load with random UUIDs, such as `--loads new`")
    compared = [tables.INBOXD, *(table for load in loads for table in load.compared)]
    results = {}
    for retention in options.retention:
        with private_server(options.folder) as server:
            comparison = Comparison(server, compared, retention, options)
            comparison.fill()
            if options.fsync == "on":
                os.sync()
            server.start(fsync=options.fsync)
            results[retention] = {
                "messages": options.messages,
                "loads": {load.name: comparison.compare(load) for load in loads},
                "nights": [comparison.spend_night(night) for night in range(options.nights)]}
    return results
