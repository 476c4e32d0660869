"""Times messages on a modelled disk with limited IOPS and bandwidth: at the highest rate, and at a
fixed rate by day, through the nightly cleanup and through a repair.

Each table has a server of its own, and each round starts from a copy of the loaded cluster.
"""
import contextlib
import os
import shutil
import signal
import struct
import subprocess
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import chain
from pathlib import Path

import plots
import report
import speed
import tables
from server import ROOT, Server, private_server, progress, wait
from tables import NEWEST_FILTER

# The tables, and whether each is measured with the large memory as well as with the small one.
COMPARED = {
    tables.INBOXD: False,
    tables.BATCHED_DELETE: True,
    tables.SEARCHING_TRIGGER: False,
    tables.INBOXD_V7: False,
    tables.BATCHED_DELETE_V7: False,
}
EVENING = 23  # the hour of the measurements by day, when today's index is almost at its largest
RANDOM_FILLFACTOR = 70  # how full random keys leave an index
LOADERS = 2
SAMPLES = 200
TIMELINE_SECONDS = 5
FOLDER_BYTES_PER_MESSAGE = 400  # two copies of the cluster, and the WAL

LABELS = {
    "highest_rate": "highest rate, messages a second",
    "highest_busy": "disk's utilisation at that rate, %",
    "day_rate": "rate by day",
    "day_busy": "disk's utilisation by day, %",
    "day_p99_ms": "p99 latency by day, ms",
    "seconds": "duration, s",
    "rate": "rate meanwhile",
    "p99_ms": "p99 latency meanwhile, ms",
    "longest_ms": "longest latency meanwhile, ms",
    "wal_mb": "WAL meanwhile, MB",
    "stolen": "CPU time that the host took meanwhile, %",
}


def stolen_seconds():
    """The time per core that the host has given to other virtual machines."""
    ticks = int(Path("/proc/stat").read_text().split()[8])
    return ticks / os.sysconf("SC_CLK_TCK") / os.cpu_count()


def figures_of(messages, phase):
    """Summarises the messages that ended in a phase. A latency counts from when one was due."""
    start, seconds = phase["started"], phase["seconds"]
    count = max(round(seconds / TIMELINE_SECONDS), 1)
    periods = defaultdict(list)
    for message in messages:
        if start <= message.ended < start + seconds:
            periods[int((message.ended - start) / seconds * count)].append(message.ms_since_due)
    times = list(chain(*periods.values()))
    timeline = [(start + (number + 0.5) * seconds / count, speed.latencies(period)["p99_ms"])
                for number, period in sorted(periods.items())]
    return speed.latencies(times) | {"rate": len(times) / seconds, "timeline": timeline}


class Disk:
    """The settings and the counter that the server's processes share through diskshim.c."""

    LIMITS, BUSY_NS = struct.Struct("3q"), struct.Struct("24xq8x")

    def __init__(self, server, options):
        shim, self.file = server.folder / "disk.so", server.folder / "disk"
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", shim, ROOT / "benches/diskshim.c"],
                       check=True)
        self.file.write_bytes(bytes(self.BUSY_NS.size))
        self.file.chmod(0o666)
        self.limits = 10**9 // options.iops, 10**9 // options.bandwidth, options.latency * 1000
        self.wrapper = ("env", f"DISKSHIM_FILE={self.file}",
                        f"LD_PRELOAD={shim}:{server.clock.environment['LD_PRELOAD']}")

    @contextlib.contextmanager
    def limited(self):
        self.set_limits(*self.limits)
        try:
            yield
        finally:
            self.set_limits(0, 0, 0)

    def set_limits(self, *limits):
        with self.file.open("r+b") as file:  # every process has mapped this file
            file.write(self.LIMITS.pack(*limits))

    def busy_seconds(self):
        return self.BUSY_NS.unpack(self.file.read_bytes())[0] / 1e9


class LoadedTable:
    """A table with all days of the retention, and with today until the evening."""

    def __init__(self, server, table, options):
        self.server, self.table, self.options = server, table, options
        self.today = options.retention
        self.per_day = round(options.messages / (self.today + EVENING / 24))
        self.disk = Disk(server, options)
        self.consumers = speed.Comparison(server, [], options.retention, options)
        self.data, self.copy = server.folder / "data", server.folder / "loaded"

    def sql(self, *statements):
        return self.server.sql(*statements, table=self.table)

    def fill(self):
        """Lets the days pass while they are empty, and then loads them."""
        server, table = self.server, self.table
        progress(f"{table.name}: loading")
        server.clock.set(days=0, hours=0.1)
        server.start(fsync="off", full_page_writes="off", wal_level="minimal", max_wal_senders=0,
                     max_wal_size="1GB", maintenance_work_mem="2GB", autovacuum="off")
        server.sql("create database baseline")
        self.sql("create extension pg_prewarm", *speed.CREATE_ACCOUNTS)
        tables.define_uuid_v7(server, self.per_day)
        table.create(server, self.options.retention)
        for day in range(1, self.today + 1):
            server.clock.set(days=day, hours=0.1)
            if not isinstance(table, tables.BatchedDelete):
                table.clean_at_night(server, self.options.retention)

        with self.without_triggers_and_indexes(), ThreadPoolExecutor(LOADERS) as loaders:
            list(loaders.map(self.load, range(self.today + 1)))
        self.sql("vacuum analyze")
        if self.has_filter():
            wait(self.start_repair())
        server.stop(signal.SIGINT)
        self.data.rename(self.copy)

    @contextlib.contextmanager
    def without_triggers_and_indexes(self):
        """Hides them in the catalog, so that inboxd does not notice their absence."""
        stored = self.sql("""
            select string_agg(oid::text, ', ') from pg_class
            where relkind = 'r' and coalesce(pg_partition_root(oid), oid) = 'inbox'::regclass""")
        triggers = f"update pg_class set relhastriggers = {{}} where oid in ({stored})"
        self.sql(triggers.format("false"),
                 f"update pg_index set indisready = false where indrelid in ({stored})")
        yield
        self.sql(triggers.format("exists (select from pg_trigger where tgrelid = pg_class.oid)"))
        indexes = self.sql(
            f"select indexrelid::regclass, indisunique from pg_index where indrelid in ({stored})")
        for index, is_key in (line.split("|") for line in indexes.splitlines()):
            is_random = is_key == "t" and self.table.key == tables.RANDOM
            self.sql(f"alter index {index} set (fillfactor = {RANDOM_FILLFACTOR})" * is_random,
                     f"reindex index {index}", f"alter index {index} reset (fillfactor)")

    def load(self, day):
        midnight = f"timestamptz '{self.server.clock.midnight}'"
        row = {"message_id": self.table.key.values.format("n"), "topic": "'orders'",
               "processed_at": f"{midnight} + interval '1 day' * (n::float / {self.per_day})"}
        if self.sql("select 1 from pg_attribute "
                    "where attrelid = 'inbox'::regclass and attname = 'inbox_day'"):
            row["inbox_day"] = f"{midnight}::date + {day}"
        last = min((day + 1) * self.per_day, self.options.messages) - 1
        self.sql(f"""insert into inbox ({', '.join(row)}) select {', '.join(row.values())}
                     from (select generate_series({day * self.per_day}, {last}) as n) as numbers""")

    def has_filter(self):
        return bool(self.sql(NEWEST_FILTER))

    def start_repair(self):
        return self.server.start_inboxd("repair", f"--inbox={self.table.schema}.inbox",
                                        database=self.table.database)

    @contextlib.contextmanager
    def evening(self, memory_mb):
        """Runs a server on a copy of the loaded cluster, with the newest indexes in memory."""
        server, checkpoints = self.server, self.options.checkpoints
        subprocess.run(["cp", "-a", self.copy, self.data], check=True)
        os.sync()
        server.clock.set(days=self.today, hours=EVENING)
        server.start(self.disk.wrapper, shared_buffers=f"{memory_mb}MB", io_method="sync",
                     checkpoint_timeout=checkpoints, autovacuum_naptime=checkpoints // 5,
                     checkpoint_flush_after=0, bgwriter_flush_after=0)
        self.consumers.warm(self.table)
        yield
        server.stop(signal.SIGQUIT)
        shutil.rmtree(self.data)

    def with_consumers(self, meanwhile, *limits):
        table = self.table
        if table.key == tables.ASCENDING:
            table = replace(table, key=replace(table.key, values="uuidv7()"))
        return self.consumers.send_during(meanwhile, table, speed.LOADS["work"], *limits)

    def pause(self, share):
        return lambda: time.sleep(self.options.seconds * share)

    def watch(self, action):
        started, busy, stolen = time.time(), self.disk.busy_seconds(), stolen_seconds()
        wal = self.sql("select pg_current_wal_lsn()")
        action()
        seconds = time.time() - started
        return {"started": started, "seconds": seconds,
                "busy": 100 * (self.disk.busy_seconds() - busy) / seconds,
                "stolen": 100 * (stolen_seconds() - stolen) / seconds,
                "wal_mb": int(self.sql(f"select pg_current_wal_lsn() - '{wal}'")) / 1e6}

    def on_limited_disk(self, actions, *limits):
        """Returns the figures of each action, during which the same clients keep sending.

        The first messages do not count. Their connections are new, and no checkpoint has to write
        their pages yet.
        """
        warm_up = self.pause(0.5)
        phases = []

        def run_actions():
            warm_up()
            for action in actions:
                phases.append(self.watch(action))

        with self.disk.limited():
            sent = self.with_consumers(run_actions, *limits)
        return [phase | figures_of(sent["messages"], phase) for phase in phases]

    def at_fixed_rate(self, *actions):
        return self.on_limited_disk(actions, f"--rate={self.options.rate}")

    def spend_night(self):
        self.server.clock.set(days=self.today + 1, hours=0.2)
        self.table.clean_at_night(self.server, self.options.retention)

    def day_and_night(self, memory_mb):
        with self.evening(memory_mb):
            [highest] = self.on_limited_disk([self.pause(0.5)])
            self.sql("checkpoint")
            day, night, morning = self.at_fixed_rate(
                self.pause(1), self.spend_night, self.pause(0.5))
            self.check_rows()
        progress(f"{self.table.name}, {memory_mb} MB: {highest['rate']:.0f} messages a second, "
                 f"p99 {day['p99_ms']:.1f} ms by day and {night['p99_ms']:.1f} ms at night")
        timeline = [(when - night["started"], ms)
                    for phase in (day, night, morning) for when, ms in phase["timeline"]]
        return night | {f"day_{what}": day[what] for what in ("rate", "busy", "p99_ms")} | {
            "highest_rate": highest["rate"], "highest_busy": highest["busy"], "timeline": timeline}

    def check_rows(self):
        """The first day is gone, and the messages of all other days are still duplicates."""
        def accepted(first, last):
            numbers = f"from generate_series({first}, {last}, {(last - first) // SAMPLES + 1}) as n"
            return self.sql(self.table.insert("n", numbers) + " returning 1")

        assert not accepted(self.per_day, self.options.messages - 1), "a duplicate was accepted"
        first = f"select 1 from inbox where message_id = {self.table.key.values.format(0)}"
        assert not self.sql(first), "the night has not removed the first day"

    def repair(self):
        """A repair that has not ended in time is cut off."""
        with self.evening(self.options.memory):
            old_filter, ended = self.sql(NEWEST_FILTER), []

            def run_repair():
                inboxd = self.start_repair()
                try:
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        ended.append(inboxd.wait(self.options.repair_minutes * 60))
                finally:
                    inboxd.kill()

            progress(f"{self.table.name}: repairing")
            [figures] = self.at_fixed_rate(run_repair)
            progress(f"{self.table.name}: {figures['seconds']:.0f} s of repair, "
                     f"and messages were up to {figures['longest_ms'] / 1000:.0f} s late")
            if ended:
                assert ended == [0], "the repair has failed"
                assert self.sql(NEWEST_FILTER) != old_filter, "the repair has built no filter"
        return figures | {"is_cut_off": not ended}


def measure(options):
    """Returns the rounds of each case, for the nights and for the repairs."""
    if options.messages < 1000 * options.retention:
        raise SystemExit(f"a day has too few messages: use --messages {1000 * options.retention}")
    needed = options.messages * FOLDER_BYTES_PER_MESSAGE
    if shutil.disk_usage(options.folder).free < needed:
        raise SystemExit(f"this needs {needed / 1e9:.0f} GB in {options.folder}: "
                         "use fewer --messages, or another --folder")
    compared = [table for table in COMPARED if table.schema in options.tables]
    if options.baseline:
        Server.baseline = options.baseline.resolve()
        compared.append(tables.BASELINE)

    nights, repairs, rounds = {}, {}, range(options.rounds)
    for table in compared:
        with private_server(options.folder) as server:
            loaded = LoadedTable(server, table, options)
            loaded.fill()
            if table is tables.BASELINE:
                repairs[table.name] = [loaded.repair()]
                continue
            for memory in [options.memory] + [options.large_memory] * COMPARED[table]:
                name = f"{table.name}, {memory} MB"
                nights[name] = [loaded.day_and_night(memory) for _ in rounds]
            if table is tables.INBOXD:
                repairs[table.name] = [loaded.repair() for _ in rounds]
    return {"messages": options.messages, "rate": options.rate, "nights": nights,
            "repairs": repairs}


def render(results, folder):
    def table(title, cases):
        first_round = next(iter(cases.values()))[0]
        return report.markdown(title, cases, [
            [label, *(report.cell([run[what] for run in runs]) for runs in cases.values())]
            for what, label in LABELS.items() if what in first_round])

    nights, conditions = results["nights"], (
        f"{results['messages']:,} stored messages, and {results['rate']} new ones a second")
    text = table(f"Day and nightly cleanup with {conditions}", nights)
    repairs = {name + ", cut off" * any(run["is_cut_off"] for run in runs): runs
               for name, runs in results["repairs"].items()}
    if repairs:
        text += "\n" + table(f"Repair with {conditions}", repairs)

    draw_night(folder / "night.svg", f"A modelled disk with {conditions}", nights)
    return text


def draw_night(path, title, nights):
    """Compares inboxd with the batched DELETE. Each line is the round with the median p99."""
    compared = tables.INBOXD.name, tables.BATCHED_DELETE.name
    drawn = {name: runs for name, runs in nights.items() if name.startswith(compared)} or nights
    lines = {name: sorted(runs, key=lambda run: run["p99_ms"])[len(runs) // 2]["timeline"]
             for name, runs in drawn.items()}
    headings = {"highest_rate": "highest rate, messages/s",
                "day_busy": "disk utilisation by day, %", "seconds": "nightly cleanup, s"}
    plots.night(path, title, lines, {
        heading: {name: [run[what] for run in runs] for name, runs in drawn.items()}
        for what, heading in headings.items()})
