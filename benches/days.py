"""Lets each table live through whole days on a server of its own, and counts what that costs.

Nothing here is timed. The clock jumps, and checkpoints and autovacuum follow the clock.
"""
import os
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import autovacuum
from server import private_server, progress
from tables import COMPARED, INBOXD, NEWEST_FILTER, ORDINARY, PARTMAN, define_uuid_v7

DAY_MINUTES = 24 * 60
WARM_UP_STEP_MINUTES = 4 * 60
MESSAGES_PER_DUPLICATE = 1000  # the duplicate comes a day after its original
MIN_BUFFERS = 128
PAGE_BYTES = 8192
SETTINGS = autovacuum.SETTINGS | {
    "fsync": "off", "checkpoint_timeout": "1d", "bgwriter_lru_maxpages": 0, "wal_buffers": "16MB"}
# These shrink with the model. Otherwise `analyze` would read whole tables, and the filter's build
# would need no temporary files.
SCALED_SETTINGS = {"default_statistics_target": 1, "work_mem": "64kB"}


@dataclass(frozen=True)
class Period:
    """The conditions of some measured days."""

    divisor: int  # shared_buffers is the ordinary table's index, divided by this
    checkpoint_minutes: int

    @staticmethod
    def parse(text):
        divisor, minutes = map(int, text.split(":"))
        if divisor < 1 or minutes < 1 or 60 % minutes and minutes != 360:
            raise ValueError(text)
        return Period(divisor, minutes)


class Simulation:
    """The days of one table."""

    def __init__(self, server, table, per_day, options):
        self.server, self.table, self.per_day, self.options = server, table, per_day, options
        self.minute = 0
        self.samples = []

    def create(self):
        server, table = self.server, self.table
        server.clock.set(days=0, hours=0)
        # The ordinary table's index fits into these pages, which shortens the warm-up.
        server.start(**SETTINGS, shared_buffers=max(self.per_day // 20, 4000))
        define_uuid_v7(server, self.per_day)
        table.create(server, self.options.retention)
        server.sql(f"""
            create procedure deliver(first bigint, last bigint, inout twice int = 0)
            language plpgsql as $$ begin
                for n in first .. last loop
                    {table.insert("n")};
                    assert found, 'a new message was skipped';
                    commit;
                    continue when n % {MESSAGES_PER_DUPLICATE} > 0;
                    {table.insert(f"(n - {self.per_day})")};
                    twice := twice + found::int;
                    commit;
                end loop;
            end $$""")

    def warm_up(self):
        """Lives until rows have expired, and new ones have taken their space."""
        with self.server.session(self.table) as sql:
            days = self.options.retention * 3 // 2
            for first, end in self.advance(sql, days, WARM_UP_STEP_MINUTES):
                sql(*self.table.fill(first, end))
                if self.minute % DAY_MINUTES == 0:
                    sql("checkpoint")

    def measure(self, index_pages):
        """Returns what each period has used, and the hourly samples of all periods."""
        self.samples = []
        periods = []
        for period in self.options.periods:
            buffers = max(index_pages // period.divisor, MIN_BUFFERS)
            self.server.stop(signal.SIGINT)
            self.server.start(**SETTINGS, **SCALED_SETTINGS, shared_buffers=buffers)
            with self.server.session(self.table) as sql:
                used = self.simulate(sql, period.checkpoint_minutes)
            periods.append(vars(period) | {"buffer_bytes": buffers * PAGE_BYTES} | used)
        return {"per_day": self.per_day, "retention": self.options.retention,
                "periods": periods, "samples": self.samples}

    def simulate(self, sql, checkpoint_minutes):
        """Sends each message in a transaction of its own. Returns what these days have used."""
        used = Counter()
        used.subtract(self.counters(sql))
        for first, end in self.advance(sql, self.options.days, checkpoint_minutes):
            twice = int(sql(f"call deliver({first}, {end - 1})", "checkpoint"))
            used.update(messages=end - first, twice=twice)
        used.update(self.counters(sql))
        return used

    def advance(self, sql, days, minutes):
        """Steps the clock, cleans up, and yields the numbers of the messages of each step."""
        for _ in range(days * DAY_MINUTES // minutes):
            # inboxd closes a day no earlier than a minute after midnight.
            self.server.clock.set(days=0, hours=(self.minute + 2) / 60)
            is_midnight = self.minute % DAY_MINUTES == 0
            if is_midnight and self.minute:
                self.table.clean_at_night(self.server, self.options.retention)
            self.table.clean_each_step(sql, self.options.retention)
            if self.minute % 60 == 0:
                self.sample(sql)
                autovacuum.catch_up(self.server.clock, sql, always=is_midnight)
            first = self.minute * self.per_day // DAY_MINUTES
            self.minute += minutes
            yield first, self.minute * self.per_day // DAY_MINUTES

    def sample(self, sql):
        figures = sql("select pg_stat_force_next_flush()", f"""
            select sum(pg_total_relation_size(oid)), sum(pg_stat_get_dead_tuples(oid)),
                max(pg_indexes_size(oid)), coalesce(pg_total_relation_size(({NEWEST_FILTER})), 0)
            from pg_class where relnamespace = current_schema::regnamespace and relkind = 'r'""")
        names = "bytes", "dead", "index_bytes", "filter_bytes"
        self.samples.append(dict(zip(names, map(int, figures.split("|")))))

    def counters(self, sql):
        """The server's I/O so far, by any process. A new page counts once it is written."""
        # The checkpointer reports its writes after a checkpoint, and so before the next one ends.
        figures = sql("checkpoint", "checkpoint", "select pg_stat_force_next_flush()", f"""
            select pg_current_wal_insert_lsn() - '0/0',
                div(sum(read_bytes), {PAGE_BYTES}), div(sum(write_bytes), {PAGE_BYTES}),
                (select div(sum(temp_bytes), {PAGE_BYTES}) from pg_stat_database)
            from pg_stat_io where object <> 'wal'""")
        wal, read, written, temporary = map(int, figures.split("|"))
        # pg_stat_io leaves out temporary files. Each of their pages is written and read.
        return autovacuum.work(self.server, self.table) + Counter(
            wal=wal, read=read + temporary, written=written + temporary, temporary=temporary)


def live(table, per_day, options, index_pages=None):
    """One run of one table. Without `index_pages`, memory follows from the table's own index."""
    progress(f"{per_day:,} messages a day: {table.name}")
    with private_server(options.folder) as server:
        simulation = Simulation(server, table, per_day, options)
        simulation.create()
        simulation.warm_up()
        index_pages = index_pages or int(
            server.sql(f"select pg_indexes_size('inbox') / {PAGE_BYTES}", table=table))
        return simulation.measure(index_pages) | {"index_pages": index_pages}


def measure(options):
    """Returns the runs of each table. The ordinary table goes first, because it sets the memory."""
    others = [table for table in COMPARED if table.schema in options.tables]
    pool = ThreadPoolExecutor(os.cpu_count())
    try:
        runs = {ORDINARY: [pool.submit(live, ORDINARY, per_day, options)
                           for per_day in options.per_day]}
        runs |= {table: [] for table in others}
        for per_day, ordinary in zip(options.per_day, runs[ORDINARY]):
            index_pages = ordinary.result()["index_pages"]
            for table in others:
                runs[table].append(pool.submit(live, table, per_day, options, index_pages))
        return {table.name: [run.result() for run in started] for table, started in runs.items()}
    finally:
        pool.shutdown(cancel_futures=True)


def check(results):
    """Fails if a counter is broken, which would otherwise look like a good result."""
    for name, run in ((name, run) for name, runs in results.items() for run in runs):
        used = sum(map(Counter, run["periods"]), Counter())
        assert used["wal"] and used["read"] and used["written"], f"{name}: no I/O in {used}"
        assert bool(used["twice"]) == (name == PARTMAN.name), f"{name}: duplicates in {used}"
        if name == ORDINARY.name:
            assert used["vacuum_read"] and used["vacuum_dirtied"], f"no vacuum in {used}"
            assert any(sample["dead"] for sample in run["samples"]), "no dead rows"
        if name == INBOXD.name:
            assert all(sample["filter_bytes"] for sample in run["samples"]), "no filter"
