"""Counts the instructions that the server executes for one insert in a transaction of its own.

valgrind counts them, so the figures repeat on a busy machine. They leave out the kernel's work.
"""
import re
import signal

from report import markdown
from server import private_server, progress, wait, wait_until
from speed import NUMBER, PAIR, Comparison
from tables import INBOXD, ORDINARY, PARTMAN, RIVALS

# A session's first messages load the catalog and make plans. A session that sends only those is
# counted too, and subtracted.
FIRST_MESSAGES = 20
NEW, TODAY, YESTERDAY = "new id", "duplicate of today", "duplicate of yesterday"


def count_session(server, table, first, messages):
    """The instructions of a backend that gets these messages from one prepared statement."""
    script, pid_file = server.folder / "script", server.folder / "pid"
    script.write_text(f"""
        \\if :number = {first}
            select pg_backend_pid() as pid \\gset
            \\shell echo :pid >{pid_file}
        \\endif
        {table.insert(NUMBER)};
        \\set number :number + 1""")
    wait(server.spawn(["pgbench", "-n", "-Mprepared", f"-t{messages}", f"-Dnumber={first}",
                       "-f", script], table, stdout=server.log, stderr=server.log))

    counts = server.folder / f"counts.{pid_file.read_text().strip()}"

    def summary():
        return counts.exists() and re.search(r"^summary: (\d+)\n", counts.read_text(), re.MULTILINE)

    wait_until(summary, "the backend's count", seconds=300)
    return int(summary()[1])


def count_message(server, table, first, messages):
    # The very first session also fills caches that later ones share, so it is left out.
    count_session(server, table, first, FIRST_MESSAGES)
    few = count_session(server, table, first + FIRST_MESSAGES, FIRST_MESSAGES)
    many = count_session(server, table, first + 2 * FIRST_MESSAGES, FIRST_MESSAGES + messages)
    return (many - few) / messages


def count_table(comparison, table):
    progress(table.name)
    today = comparison.retention * comparison.per_day
    firsts = {NEW: comparison.next_number[table], TODAY: today,
              YESTERDAY: today - comparison.per_day}
    if table is PARTMAN:  # it recognises no duplicate
        firsts = {NEW: firsts[NEW]}
    # So that no session pays for reading a page.
    comparison.server.sql("""
        select sum(pg_prewarm(oid)) from pg_class
        where relnamespace = current_schema::regnamespace and relkind in ('i', 'r')""", table=table)
    return {kind: count_message(comparison.server, table, first, comparison.options.turn)
            for kind, first in firsts.items()}


def measure(options):
    """Returns the instructions for each retention, table and kind of message."""
    least = 2 * max(options.retention) * (options.turn + 3 * FIRST_MESSAGES)
    if options.messages < least:
        raise SystemExit(f"a day has too few messages for a turn: use --messages {least}")
    compared = RIVALS if options.rivals else PAIR
    results = {}
    for retention in options.retention:
        with private_server(options.folder) as server:
            comparison = Comparison(server, compared, retention, options)
            comparison.fill()
            valgrind = ["valgrind", "--tool=cachegrind", "--cache-sim=no",
                        f"--cachegrind-out-file={server.folder}/counts.%p"]
            server.start(valgrind, shared_buffers="256MB", fsync="off", full_page_writes="off",
                         autovacuum="off", io_method="sync")
            results[retention] = {table.name: count_table(comparison, table) for table in compared}
            server.stop(signal.SIGINT)
    return results


def render(results, _folder):
    kinds = NEW, TODAY, YESTERDAY
    return "\n".join(
        markdown(f"Thousands of instructions, with {retention} days", kinds, [
            [name, *(f"{counts[kind] / 1000:,.0f}" if kind in counts else "" for kind in kinds)]
            for name, counts in by_table.items()])
        for retention, by_table in results.items())


def check(results):
    """Fails if the counts cannot be right."""
    for counts in results.values():
        assert 0 < counts[ORDINARY.name][NEW] < counts[INBOXD.name][NEW], counts
