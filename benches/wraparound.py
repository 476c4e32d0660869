"""Counts vacuum's work on a server that is busy enough for vacuums against wraparound.

The model has 1/2000 of the transactions, and PostgreSQL's limits of age are scaled with them. Each
table has inboxd's default policy, and is measured after its first days have expired. Nothing here
is timed.
"""
import json
import signal
from collections import Counter

import autovacuum
from days import MESSAGES_PER_DUPLICATE, SETTINGS
from report import cell, markdown, ratios
from server import private_server, progress
from tables import INBOXD, ORDINARY

SCALE = 2000
DEFAULT_LIMIT, HIGHEST_LIMIT = 200_000_000, 1_000_000_000
RETENTION_DAYS = 7
STEPS_A_DAY = 6
FREEZE = "query ~* '^vacuum'"
CONSUMER = "query ~* '^(insert into inbox |call burn)'"


class Life:
    """The days of one table on a server of its own."""

    def __init__(self, server, table, millions, per_day, buffers):
        self.server, self.table, self.per_day, self.buffers = server, table, per_day, buffers
        self.transactions = millions * 1_000_000 // SCALE
        self.step = 0
        server.clock.set(days=0, hours=0)
        self.start(DEFAULT_LIMIT // SCALE)
        server.sql("create extension pg_stat_statements", """
            create procedure burn(until bigint) language plpgsql as $$ begin
                while pg_current_xact_id()::text::bigint < until loop commit; end loop;
            end $$""")
        if table is ORDINARY:
            table.create(server, RETENTION_DAYS)
        else:
            server.sql(f"create schema {table.schema}")
            server.inboxd("init", f"--inbox={table.schema}.inbox",
                          f"--partition-schema={table.schema}")
        self.first_id = int(server.sql("select pg_current_xact_id()"))

    def start(self, limit):
        self.server.stop(signal.SIGINT)
        self.server.start(**SETTINGS, shared_buffers=self.buffers, synchronous_commit="off",
                          shared_preload_libraries="pg_stat_statements",
                          autovacuum_freeze_max_age=limit,
                          vacuum_freeze_min_age=50_000_000 // SCALE,
                          vacuum_freeze_table_age=150_000_000 // SCALE)

    def live(self, days):
        """Returns what these days have used."""
        with self.server.session(self.table) as sql:
            used = Counter(messages=days * self.per_day)
            used.subtract(self.counters(sql))
            for _ in range(days * STEPS_A_DAY):
                self.take_step(sql)
            used.update(self.counters(sql))
        return used

    def take_step(self, sql):
        server, table = self.server, self.table
        hours = self.step * 24 // STEPS_A_DAY
        server.clock.set(days=0, hours=hours + 2 / 60)
        # A removal needs several runs, so inboxd has one at noon too.
        if hours and hours % (24 if table is ORDINARY else 12) == 0:
            table.clean_at_night(server, RETENTION_DAYS)
        autovacuum.catch_up(server.clock, sql, always=False)
        first, end = (n * self.per_day // STEPS_A_DAY for n in (self.step, self.step + 1))
        self.step += 1
        yesterday = (f"from generate_series({first - self.per_day}, {end - 1 - self.per_day}) as n "
                     f"where n >= 0 and n % {MESSAGES_PER_DUPLICATE} = 0")
        sql(*table.fill(first, end), table.insert("n", yesterday),
            f"call burn({self.first_id + self.step * self.transactions // STEPS_A_DAY})",
            "select pg_stat_force_next_flush()", "checkpoint")

    def counters(self, sql):
        """Vacuum is autovacuum and inboxd's own. The cleanup is every other statement of a run."""
        used = autovacuum.work(self.server, self.table)
        for name, condition in ("vacuum", FREEZE), ("cleanup", f"not {FREEZE} and not {CONSUMER}"):
            figures = sql(f"""
                select coalesce(sum(shared_blks_hit + shared_blks_read), 0),
                    coalesce(sum(shared_blks_dirtied), 0), coalesce(sum(wal_bytes), 0)
                from pg_stat_statements where {condition}""").split("|")
            used.update({f"{name}_{what}": int(figure)
                         for what, figure in zip(("read", "dirtied", "wal"), figures)})
        return used

    def advised_limit(self):
        """The value that `inboxd status` advises, or None. The model scales its upper bound."""
        status = json.loads(self.server.inboxd_output("status", "--json"))
        values = [advice["value"] or HIGHEST_LIMIT for advice in status.get("advice", [])]
        return min(max(values), HIGHEST_LIMIT // SCALE) if values else None


def measure_volume(options, millions, per_day):
    """One run: the ordinary table, and inboxd with the default and with the advised limit."""
    used = {}
    for table in ORDINARY, INBOXD:
        with private_server(options.folder) as server:
            life = Life(server, table, millions, per_day, options.buffers)
            life.live(options.warm_up)
            used[table.name] = life.live(options.days)
            if table is INBOXD and (limit := life.advised_limit()):
                life.start(limit)
                life.live(options.warm_up)
                used["inboxd, advised"] = life.live(options.days)
                used["inboxd, advised"]["limit"] = limit * SCALE
    return used


def measure(options):
    results = {}
    for millions in options.millions:
        title = f"{millions} million transactions a day"
        progress(title)
        # Each message is one of the transactions.
        results[title] = [measure_volume(options, millions, per_day * min(millions, 50) // 50)
                          for per_day in options.per_day]
    return results


def render(results, _folder):
    columns = {"vacuum: buffer accesses": ("vacuum_read", 1000),
               "pages dirtied": ("vacuum_dirtied", 1000), "WAL, kB": ("vacuum_wal", 1),
               "cleanup: buffer accesses": ("cleanup_read", 1000),
               "pages dirtied ": ("cleanup_dirtied", 1000), "WAL, kB ": ("cleanup_wal", 1)}
    sections = []
    for title, runs in results.items():
        def values(name, counter, scale):
            return [scale * run[name][counter] / run[name]["messages"] for run in runs]

        rows = []
        for name in runs[0]:
            limit = runs[0][name]["limit"]
            rows.append([f"{name} {limit // 10**6:,} million" if limit else name,
                         *(cell(values(name, *column)) for column in columns.values())])
            if name != ORDINARY.name:
                rows.append(["**÷ nightly DELETE**", *(
                    ratios(values(name, *column), values(ORDINARY.name, *column))
                    for column in columns.values())])
        sections.append(markdown(f"{title}, for 1,000 messages",
                                 list(map(str.strip, columns)), rows))
    return "\n".join(sections)


def check(results):
    """Fails if a counter is broken, or if the advice does not keep its promise."""
    for title, run in ((title, run) for title, runs in results.items() for run in runs):
        assert run[ORDINARY.name]["vacuum_dirtied"], f"{title}: no vacuum in {run}"
        best = run.get("inboxd, advised", run[INBOXD.name])
        assert best["limit"] == HIGHEST_LIMIT or not best["vacuum_with_rows"], f"{title}: {best}"
