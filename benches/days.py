"""Lets each table live through whole days on a server of its own, and counts what that costs.

Nothing here is timed. The clock jumps, and checkpoints and autovacuum follow the clock.
"""
import signal
from collections import Counter

import autovacuum
from server import private_server, progress
from tables import COMPARED, ORDINARY, PARTMAN, define_uuid_v7

DAY_MINUTES = 24 * 60
MESSAGES_PER_DUPLICATE = 1000  # the duplicate comes a day after its original
SNAPSHOT_DAYS = 2
MIN_BUFFERS = 128
SETTINGS = autovacuum.SETTINGS | {
    "fsync": "off", "checkpoint_timeout": "1d", "bgwriter_lru_maxpages": 0, "wal_buffers": "16MB",
    "shared_preload_libraries": "pg_stat_statements"}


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
        server.sql("create extension pg_stat_statements", f"""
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
            step = max(60, min(self.options.checkpoints))
            for first, end in self.advance(sql, self.options.retention * 3 // 2, step):
                sql(*self.table.fill(first, end))
                if self.minute % DAY_MINUTES == 0:
                    sql("checkpoint")

    def measure(self, buffers):
        server, options = self.server, self.options
        server.stop(signal.SIGINT)
        server.start(**SETTINGS, shared_buffers=buffers)
        with server.session(self.table) as sql:
            usual = {minutes: self.simulate(sql, options.days, minutes)
                     for minutes in options.checkpoints}
            start = self.minute / DAY_MINUTES
            snapshot = self.with_snapshots(sql) if options.snapshot else Counter()
        return {"per_day": self.per_day, "buffers": buffers, "usual": usual, "snapshot": snapshot,
                "measured_from": start - options.days * len(usual), "snapshot_from": start,
                "samples": self.samples}

    def with_snapshots(self, sql):
        """Two days with a snapshot each, and two without.

        The ordinary table is vacuumed every second night, which a single snapshot could miss.
        """
        used, minutes = Counter(), self.options.checkpoints[-1]
        with self.server.session() as other:
            for _ in range(SNAPSHOT_DAYS):
                other("begin isolation level repeatable read", "select")
                used.update(self.simulate(sql, 1, minutes))
                other("commit")
        used.update(self.simulate(sql, SNAPSHOT_DAYS, minutes))
        return used

    def simulate(self, sql, days, checkpoint_minutes):
        """Sends each message in a transaction of its own. Returns what these days have used."""
        used = Counter()
        used.subtract(self.counters(sql))
        for first, end in self.advance(sql, days, checkpoint_minutes):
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
                progress(f"day {self.minute // DAY_MINUTES}")
                self.table.clean_at_night(self.server, self.options.retention)
            self.table.clean_each_step(sql, self.options.retention)
            if self.minute % 60 == 0:
                self.sample(sql)
                autovacuum.catch_up(self.server.clock, sql, always=is_midnight)
            first = self.minute * self.per_day // DAY_MINUTES
            self.minute += minutes
            yield first, self.minute * self.per_day // DAY_MINUTES

    def sample(self, sql):
        size, dead = sql("select pg_stat_force_next_flush()", """
            select sum(pg_total_relation_size(oid)), sum(pg_stat_get_dead_tuples(oid)) from pg_class
            where relnamespace = current_schema::regnamespace and relkind = 'r'""").split("|")
        self.samples.append(
            {"day": self.minute / DAY_MINUTES, "bytes": int(size), "dead": int(dead)})

    def counters(self, sql):
        wal, read, cleanup_read, evictions = map(int, sql("""
            select pg_current_wal_insert_lsn() - '0/0',
                coalesce(sum(shared_blks_read) filter (where query ~ '^call deliver'), 0),
                coalesce(sum(shared_blks_read) filter (where query !~ '^call deliver'), 0),
                (select dealloc from pg_stat_statements_info)
            from pg_stat_statements""").split("|"))
        assert not evictions, "pg_stat_statements is full: use fewer --days"
        return autovacuum.work(self.server, self.table) + Counter(
            wal=wal, read=read, cleanup_read=cleanup_read)


def measure(options):
    """Returns the runs of each table."""
    tables = [table for table in COMPARED if table is ORDINARY or table.schema in options.tables]
    results = {table.name: [] for table in tables}
    for per_day in options.per_day:
        for table in tables:
            progress(f"{per_day:,} messages a day: {table.name}")
            with private_server(options.folder) as server:
                simulation = Simulation(server, table, per_day, options)
                simulation.create()
                simulation.warm_up()
                if table is ORDINARY:
                    pages = int(server.sql("select pg_indexes_size('inbox') / 8192", table=table))
                results[table.name].append(simulation.measure(max(pages // 4, MIN_BUFFERS)))
    return results


def check(results):
    """Fails if a counter is broken, which would otherwise look like a good result."""
    for name, run in ((name, run) for name, runs in results.items() for run in runs):
        used = sum(run["usual"].values(), run["snapshot"])
        assert used["wal"], f"{name}: no WAL in {used}"
        assert bool(used["twice"]) == (name == PARTMAN.name), f"{name}: duplicates in {used}"
        if name == ORDINARY.name:
            assert used["read"] and used["cleanup_read"], f"no reads in {used}"
            assert used["vacuum_read"] and used["vacuum_dirtied"], f"no vacuum in {used}"
            assert any(sample["dead"] for sample in run["samples"]), "no dead rows"
