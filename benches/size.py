"""Times a repair and an ordinary night of a very large inbox, while consumers insert new ids.

The history is copied straight into the partitions, with narrow rows and ascending ids. The filter
stores hashes, so it does not notice their order.
"""
import contextlib
import os
import shutil
import signal
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta

import report
import speed
from server import private_server, progress, wait
from tables import INBOXD, NEWEST_FILTER

INBOX = f"--inbox={INBOXD.schema}.inbox"
LOADERS = 2
SAMPLES_PER_DAY = 200
CONTROL_SECONDS = 30  # the most time for which inserts are watched after a command

MAX_WAL_GB = 3
STORED_BYTES_PER_MESSAGE = 84  # the row and its index entry
SPARE_BYTES_PER_MESSAGE = 20  # filters and temporary files

# The binary format of `copy`. A row has an id, an empty topic, no `processed_at`, and its day.
COPY_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
COPY_TRAILER = struct.pack("!h", -1)
ROW = struct.Struct("!hi16siiii")
ID_OFFSET = 6
BLOCK_ROWS = 2**16
POSTGRESQL_EPOCH = date(2000, 1, 1)

LONGEST_TRANSACTION = """
    select coalesce(extract(epoch from max(clock_timestamp() - xact_start)), 0)
    from pg_stat_activity
    where backend_type = 'client backend' and application_name not in ('psql', 'pgbench')"""
COUNTERS = """
    select pg_current_wal_insert_lsn() - '0/0', temp_bytes
    from pg_stat_database where datname = current_database()"""

LABELS = {
    "covered_millions": "ids in the filter's partitions afterwards, millions",
    "seconds": "duration, s",
    "transaction_seconds": "longest transaction of inboxd, s",
    "temporary_mb": "temporary files written, MB",
    "disk_mb": "peak additional disk space without WAL, MB",
    "wal_mb": "WAL, including that of the consumers, MB",
    "longest_ms": "slowest insert meanwhile, ms",
    "p99_ms": "p99 of the inserts meanwhile, ms",
    "behind_ms": "longest delay behind the schedule meanwhile, ms",
    "control_ms": "slowest insert afterwards, ms",
    "filter_bytes": "filter with its index, bytes for each id",
}


def stored_id(day, number):
    """The ids of a day ascend with their number. They have no version or variant."""
    return struct.pack("!II8x", number, day)


class LargeInbox:
    """An inbox with all days of the retention, and a today that is already complete."""

    def __init__(self, server, options):
        self.server, self.options = server, options
        self.days = range(options.retention + 1)
        self.per_day = options.messages // len(self.days)
        self.consumers = speed.Comparison(server, [], options.retention, options)

    def date(self, day):
        return self.server.clock.midnight.date() + timedelta(days=day)

    def fill(self):
        """Lets inboxd close the days while they are empty, and then loads them."""
        server = self.server
        server.clock.set(days=0, hours=0.1)
        server.start(fsync="off", full_page_writes="off", wal_level="minimal", max_wal_senders=0,
                     max_wal_size="1GB", shared_buffers="256MB")
        INBOXD.create(server, self.options.retention)
        for day in self.days[1:]:
            server.clock.set(days=day, hours=0.1)
            INBOXD.clean_at_night(server, self.options.retention)
        with ThreadPoolExecutor(LOADERS) as loaders:
            list(loaders.map(self.load, self.days))
        server.sql("analyze")
        server.stop(signal.SIGINT)

    def load(self, day):
        """Frozen rows spare the first scan from setting hint bits, as a vacuum would have done.

        The triggers are hidden in the catalog, so that inboxd does not notice their absence.
        """
        partition = f"inbox_{self.date(day):%Y_%m_%d}"
        triggers = f"update pg_class set relhastriggers = {{}} where oid = '{partition}'::regclass"
        statements = (triggers.format("false"), f"truncate {partition}",
                      f"copy {partition} from stdin (format binary, freeze)",
                      triggers.format("true"))
        command = ["psql", "-Xq1", "-v", "ON_ERROR_STOP=1", *(f"-c{text}" for text in statements)]
        with self.server.spawn(command, INBOXD, stdin=subprocess.PIPE,
                               stderr=self.server.log) as psql:
            psql.stdin.write(COPY_HEADER)
            for block in self.blocks(day):
                self.check_free_space()
                psql.stdin.write(block)
            psql.stdin.write(COPY_TRAILER)
        wait(psql)
        progress(f"loaded day {day} of {self.days[-1]}")

    def blocks(self, day):
        """Yields the rows of a day. Blocks differ only in the first two bytes of each id."""
        stored_day = (self.date(day) - POSTGRESQL_EPOCH).days
        block = bytearray().join(ROW.pack(4, 16, stored_id(day, number), 0, -1, 4, stored_day)
                                 for number in range(BLOCK_ROWS))
        for first in range(0, self.per_day, BLOCK_ROWS):
            for place, byte in enumerate(stored_id(day, first)[:2]):
                block[ID_OFFSET + place::ROW.size] = bytes([byte]) * BLOCK_ROWS
            yield block[:(self.per_day - first) * ROW.size]

    def check_free_space(self):
        if shutil.disk_usage(self.server.folder).free < self.options.keep_free * 1e9:
            raise SystemExit(f"stopped, because less than {self.options.keep_free} GB are free")

    def file_sizes(self):
        """The size of each file of a table or an index, and of each temporary file."""
        sizes = {}
        for folder, _, names in os.walk(self.server.folder / "data/base"):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    sizes[folder, name] = os.stat(f"{folder}/{name}").st_size
        return sizes

    def added_bytes(self, before):
        """Counts only growth, so that a dropped partition does not hide the new filter."""
        return sum(max(size - before.get(file, 0), 0) for file, size in self.file_sizes().items())

    def with_consumers(self, meanwhile):
        """Inserts new ids until `meanwhile` returns, and returns the inserts' times."""
        return self.consumers.send_during(meanwhile, INBOXD, speed.LOADS["new"],
                                          f"--rate={self.options.rate}")

    def watch(self, command):
        """Runs a command of inboxd, and samples its transactions and the disk space."""
        with self.server.session() as sql:
            counters, files = sql(COUNTERS), self.file_sizes()
            peak_disk, transaction, started = 0, 0, time.monotonic()
            inboxd = self.server.start_inboxd(command, INBOX)
            try:
                while inboxd.poll() is None:
                    self.check_free_space()
                    transaction = max(transaction, float(sql(LONGEST_TRANSACTION)))
                    peak_disk = max(peak_disk, self.added_bytes(files))
                    time.sleep(0.25)
            finally:
                inboxd.kill()
            seconds = time.monotonic() - started
            time.sleep(0.25)  # a session reports its temporary files when it ends
            wal, temporary = (int(after) - int(before) for before, after
                              in zip(counters.split("|"), sql(COUNTERS).split("|")))
        figures = {"seconds": seconds, "transaction_seconds": transaction,
                   "temporary_mb": temporary / 1e6, "disk_mb": peak_disk / 1e6,
                   "wal_mb": wal / 1e6}
        progress(f"{command}: {figures}")
        wait(inboxd)
        return figures

    def measure(self, command, today):
        """Measures a command that builds a filter, and checks the result."""
        server, figures = self.server, {}
        progress(f"inboxd {command}")
        old_filter = server.sql(NEWEST_FILTER, table=INBOXD)
        inserts = self.with_consumers(lambda: figures.update(self.watch(command)))
        control_seconds = min(figures["seconds"], CONTROL_SECONDS)
        control = self.with_consumers(lambda: time.sleep(control_seconds))
        new_filter = server.sql(NEWEST_FILTER, table=INBOXD)
        covered = range(today - self.options.retention, today)
        ids = len(covered) * self.per_day
        size = int(server.sql(f"select pg_total_relation_size('{new_filter}')", table=INBOXD))
        figures.update(covered_millions=ids / 1e6, filter_bytes=size / ids,
                       longest_ms=inserts["longest_ms"], p99_ms=inserts["p99_ms"],
                       behind_ms=max(message.ms_since_due for message in inserts["messages"]),
                       control_ms=control["longest_ms"])
        progress(f"{command}: {figures}")
        assert new_filter != old_filter, f"`inboxd {command}` has built no filter"
        self.check_duplicates(covered, first=today)
        return figures

    def check_duplicates(self, days, first):
        """A duplicate moves to today, so each check needs another `first` number."""
        numbers = range(first, self.per_day, max(self.per_day // SAMPLES_PER_DAY, 2))
        for day in days:
            rows = ", ".join(f"('{stored_id(day, number).hex()}', '')" for number in numbers)
            accepted = self.server.sql(f"""
                insert into inbox (message_id, topic) values {rows}
                on conflict do nothing returning message_id""", table=INBOXD)
            assert not accepted, f"duplicates of day {day} were accepted: {accepted}"
        progress(f"{len(days) * len(numbers)} stored ids were refused as duplicates")


def measure(options):
    """Returns the figures of the repair and of the night."""
    least = 100 * (options.retention + 1)
    if options.messages < least:
        raise SystemExit(f"a day has too few messages to sample: use --messages {least}")
    needed = options.messages * (STORED_BYTES_PER_MESSAGE + SPARE_BYTES_PER_MESSAGE) / 1e9
    needed += MAX_WAL_GB + options.keep_free
    free = shutil.disk_usage(options.folder).free / 1e9
    if free < needed:
        raise SystemExit(f"this needs {needed:.0f} GB, but {options.folder} has {free:.0f} GB "
                         "free: use fewer --messages, or another --folder")
    with private_server(options.folder) as server:
        inbox, today = LargeInbox(server, options), options.retention
        inbox.fill()
        if options.fsync == "on":
            os.sync()
        server.start(fsync=options.fsync, max_wal_size=f"{MAX_WAL_GB}GB")
        server.clock.set(days=today, hours=12)
        repair = inbox.measure("repair", today)
        server.clock.set(days=today + 1, hours=0.2)
        night = inbox.measure("run", today + 1)
        oldest = server.sql(f"select to_regclass('inbox_{inbox.date(0):%Y_%m_%d}')", table=INBOXD)
        assert not oldest, f"the night has not dropped {oldest}"
    return {"messages": options.messages, "retention": options.retention,
            "commands": {"inboxd repair": repair, "an ordinary night": night}}


def render(results, _folder):
    commands = results["commands"]
    return report.markdown(
        f"{results['messages']:,} messages in {results['retention']} days and today", commands,
        [[label, *(report.cell([figures[what]]) for figures in commands.values())]
         for what, label in LABELS.items()])
