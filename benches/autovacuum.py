"""Keeps PostgreSQL's own autovacuum in step with a clock that jumps, and reads what it did."""
import os
import re
import signal
from collections import Counter

from server import wait_until

# The thresholds are the defaults. The model's time stands still during a vacuum, so pauses in it
# would only make the benchmark slower.
SETTINGS = {"log_autovacuum_min_duration": 0, "autovacuum_vacuum_cost_delay": 0}

DATABASES = 2  # the launcher visits postgres and template1 in turn
# One row more than the default thresholds, so that rounding cannot make us wait in vain.
DUE = """
    select oid, pg_stat_get_autovacuum_count(oid) from pg_class
    where relnamespace = current_schema::regnamespace and relkind = 'r' and (
        pg_stat_get_dead_tuples(oid) > 51 + 0.2 * reltuples
        or pg_stat_get_ins_since_vacuum(oid) > 1001 + 0.2 * reltuples
            and ('autovacuum_vacuum_insert_threshold=-1' = any (reloptions)) is not true
        or age(relfrozenxid) > current_setting('autovacuum_freeze_max_age')::int + 3)"""
PROCESS = "select pid from pg_stat_activity where backend_type = 'autovacuum {}'"


def catch_up(clock, sql, always):
    """Waits until each table that is due has had one vacuum.

    Autovacuum decides by itself. `always` wakes it even if no table seems to be due.
    """
    due = set(sql(DUE).split())
    if not due and not always:
        return
    launcher = int(sql(PROCESS.format("launcher")))
    wakes = 0

    def is_done():
        nonlocal wakes
        if sql(PROCESS.format("worker")):
            return False
        if wakes >= DATABASES and not due & set(sql(DUE).split()):
            return True
        # The launcher sleeps in real time. After a signal it sees that its nap is over.
        clock.set(days=0, hours=(clock.now - clock.midnight).total_seconds() / 3600 + 1 / 60)
        os.kill(launcher, signal.SIGUSR1)
        wakes += 1
        return False

    wait_until(is_done, "autovacuum", interval=0.03)


def work(server, table):
    """All vacuums so far of the table, its partitions and its filters, with their indexes."""
    entry = (rf'vacuum [a-z ]*of table "postgres\.{table.schema}\.'
             r".*?pages: \d+ removed, (\d+) remain"
             r".*?buffer usage: (\d+) hits, (\d+) \w+, (\d+) dirtied"
             r"\s+WAL usage: [^\n]*? (\d+) bytes")
    total = Counter()
    for figures in re.findall(entry, (server.folder / "log").read_text(), re.DOTALL):
        pages, hits, misses, dirtied, wal = map(int, figures)
        total.update(vacuum_with_rows=int(pages > 1), vacuum_read=hits + misses,
                     vacuum_dirtied=dirtied, vacuum_wal=wal)
    return total
