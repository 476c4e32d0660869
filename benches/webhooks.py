#!/usr/bin/env python3
"""Compares the designs of docs/webhooks.md with one ordinary table, using that page's statements.

Prints Markdown, and writes it to --output together with the raw figures. It needs a quiet machine.
inboxd's own time is not counted, so a debug build will do. docs/benchmarks.md has method and
results. Needs Linux, Python 3.11, cc, and the PostgreSQL 18 that `tests/setup` installs.
"""
import argparse
import contextlib
import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from report import cell, ratios
from server import BIN_18, ROOT, Server, private_server, progress, use_program, wait
from tables import Inboxd, NightlyDelete, Table

GUIDE = (ROOT / "docs/webhooks.md").read_text()
PAYLOAD = json.dumps({"type": "invoice.paid", "data": "x" * 1166})  # 1,200 bytes

# So many events wait. A claim finds none only if the others finish them all after its snapshot.
BACKLOG = 100

# The WAL is measured over the events between two checkpoints. In a longer turn, the small index of
# the model's day would need far fewer full-page images than a real one.
CHECKPOINTS_A_DAY = 24 * 60 // 5

# pgbench's names for the ways to send a statement with parameters.
PROTOCOLS = {"prepared": "prepared", "unprepared": "extended"}

Figures = dict[str, float]
Rounds = dict[str, list[Figures]]  # by design


def from_guide(words: str) -> str:
    """The one SQL block of the guide that contains these words."""
    (block,) = (block for block in re.findall(r"```sql\n(.*?)```", GUIDE, re.DOTALL)
                if words in block)
    return block


@dataclass(frozen=True)
class Statements:
    tables: str
    create: str
    receive: str
    claim: str
    finish: str
    finished_row: dict[str, str]  # the values of a finished event, besides its id
    waiting: str  # a table with a condition

    def script(self) -> str:
        """For pgbench: receives a new event, and then claims and finishes the oldest."""
        return "\n".join([
            r"\set id random(1, 9000000000000000000)",
            self.receive.replace("$1", ":id").replace("$2", ":payload"),
            self.claim.replace(";", r" \aset"),
            self.finish.replace("$1", ":event_id")])

    def fill(self, events: int) -> str:
        columns = ", ".join(["event_id", *self.finished_row])
        values = ", ".join(["random(1, 9000000000000000000)", *self.finished_row.values()])
        return f"insert into inbox ({columns}) select {values} from generate_series(1, {events})"


ONE_TABLE = Statements(
    tables="inbox",
    create=from_guide("create index on inbox"),
    receive=from_guide("insert into inbox (event_id, payload)"),
    claim=from_guide("update inbox set attempts"),
    finish=from_guide("begin;\nupdate inbox"),
    finished_row={"payload": f"'{PAYLOAD}'", "status": "'done'"},
    waiting="inbox where status = 'pending'")
TWO_TABLES = Statements(
    tables="inbox, jobs",
    create=from_guide("create table jobs"),
    receive=from_guide("with new as"),
    claim=from_guide("update jobs set attempts = attempts + 1"),
    finish=from_guide("delete from jobs"),
    finished_row={},
    waiting="jobs")


@dataclass(frozen=True)
class Design:
    table: Table
    statements: Statements
    flags: tuple[str, ...] = ()  # of the adoption


# The first is the base for the others. With a database for each, they can be filled at once.
DESIGNS = [
    Design(NightlyDelete("public", "One ordinary table", database="ordinary"), ONE_TABLE),
    Design(Inboxd("public", "One inbox", database="guarded"), ONE_TABLE),
    Design(Inboxd("public", "One inbox, `ahead` 2", database="ahead"), ONE_TABLE, ("--ahead=2",)),
    Design(Inboxd("public", "Inbox and `jobs`", database="guarded_jobs"), TWO_TABLES),
    Design(NightlyDelete("public", "Ordinary table and `jobs`", database="jobs"), TWO_TABLES),
]


@dataclass
class Cost:
    """What the server has spent on one event."""
    cpu_us: float = 0
    wal_kb: float = 0


@dataclass(frozen=True)
class Bench:
    """A running server, and the tables of all designs for one retention period."""
    server: Server
    retention: int
    options: argparse.Namespace

    def create(self, design: Design) -> None:
        table = design.table
        self.server.sql(f"create database {table.database}")
        self.server.sql(design.statements.create,
                        "alter table inbox add processed_at timestamptz default now()", table=table)
        if isinstance(table, Inboxd):
            # With an hour less, a night's one run removes the same day as the `DELETE` does.
            self.server.inboxd("adopt", "--inbox=inbox", f"--retention={self.retention * 24 - 1}h",
                               "--removal-delay=0s", *design.flags, "--yes",
                               database=table.database)

    def fill(self, design: Design, events: int) -> None:
        """Stores finished events in bulk."""
        statements = [design.statements.fill(events)]
        if isinstance(design.table, Inboxd):
            path = "set search_path = public, inboxd_partitions"
            off, on = design.table.without_guard()
            latest = "select setval('inbox_latest', current_date - date 'epoch')"
            statements = [path, off, *statements, on, latest]
        self.server.sql(*statements, table=design.table)

    def store_past_day(self, design: Design) -> None:
        if isinstance(design.table, Inboxd):
            design.table.clean_at_night(self.server, self.retention)
        self.fill(design, self.options.per_day)

    def store_backlog(self, design: Design) -> None:
        design.table.clean_at_night(self.server, self.retention)
        receive = design.statements.receive.replace("$2", f"'{PAYLOAD}'")
        backlog = (receive.replace("$1", f"'{number}'") for number in range(BACKLOG))
        self.server.sql(*backlog, "vacuum", table=design.table)

    def prepare(self) -> None:
        """Stores the finished events of one retention period, and the backlog."""
        self.server.clock.set(days=0, hours=0.1)
        for design in DESIGNS:
            self.create(design)
        with ThreadPoolExecutor(len(DESIGNS)) as threads:
            for day in range(self.retention + 1):
                progress(f"filling day {day} of {self.retention}")
                list(threads.map(self.store_past_day, DESIGNS))
                self.server.clock.set(days=day + 1, hours=0.1)
            list(threads.map(self.store_backlog, DESIGNS))

    @contextlib.contextmanager
    def cost_of(self, events: int) -> Iterator[Cost]:
        """Begins with a checkpoint, and yields a cost that is filled in after the block."""
        cost = Cost()
        position = self.server.sql("checkpoint", "select pg_current_wal_insert_lsn()")
        cpu_before = self.server.cpu_seconds()
        yield cost
        cost.cpu_us = (self.server.cpu_seconds() - cpu_before) * 1e6 / events
        wal = self.server.sql(f"select pg_current_wal_insert_lsn() - '{position}'")
        cost.wal_kb = int(wal) / 1000 / events

    def send(self, design: Design, protocol: str, events: int) -> tuple[float, Cost]:
        """Returns the events a second, and the cost of each."""
        script, clients = self.server.folder / "script", self.options.clients
        script.write_text(design.statements.script())
        each = max(events // clients, 1)
        command = [self.server.programs / "pgbench", "-n", f"-M{protocol}", f"-c{clients}", "-j2",
                   f"-t{each}", f"-Dpayload={PAYLOAD}", "-Devent_id=none", "-f", script]
        with self.cost_of(each * clients) as cost:
            pgbench = self.server.spawn(command, design.table, text=True, stdout=subprocess.PIPE,
                                        stderr=self.server.log)
            output = pgbench.communicate()[0]
            wait(pgbench)
        waiting = self.server.sql(f"select count(*) from {design.statements.waiting}",
                                  table=design.table)
        assert BACKLOG <= int(waiting) < 2 * BACKLOG, f"{design.table.name}: {waiting} events wait"
        return float(re.findall(r"tps = ([\d.]+)", output)[0]), cost

    def clean(self, design: Design) -> Cost:
        """Removes the oldest day, and vacuums what the day and the removal have changed."""
        with self.cost_of(self.options.per_day) as cost:
            design.table.clean_at_night(self.server, self.retention)
            self.server.sql(f"vacuum {design.statements.tables}", table=design.table)
        return cost

    def live_day(self, day: int, designs: list[Design]) -> dict[str, Figures]:
        """One round, in which the designs follow each other in the given order."""
        per_day, timed = self.options.per_day, self.options.events
        between_checkpoints = per_day // CHECKPOINTS_A_DAY
        self.server.clock.set(days=day, hours=12)
        for design in designs:
            self.fill(design, per_day - len(PROTOCOLS) * timed - between_checkpoints)
            self.server.sql(f"analyze {design.statements.tables}", table=design.table)
        turns = {(design.table.name, name): self.send(design, protocol, timed)
                 for name, protocol in PROTOCOLS.items() for design in designs}
        wal_kb = {design.table.name: self.send(design, "prepared", between_checkpoints)[1].wal_kb
                  for design in designs}

        self.server.clock.set(days=day + 1, hours=0.1)
        nights = {design.table.name: self.clean(design) for design in designs}

        figures = {name: {"WAL": wal_kb[name] + night.wal_kb, "CPU of the cleanup": night.cpu_us}
                   for name, night in nights.items()}
        for (name, protocol), (rate, cost) in turns.items():
            cpu_us = cost.cpu_us + nights[name].cpu_us
            figures[name][f"CPU, {protocol}"] = cpu_us
            figures[name][f"Rate, {protocol}"] = rate * cost.cpu_us / cpu_us
        return figures


def measure(retention: int, options: argparse.Namespace) -> Rounds:
    rounds: Rounds = {design.table.name: [] for design in DESIGNS}
    with private_server(options.folder) as server:
        server.start(fsync="off", autovacuum="off", checkpoint_timeout="1d", max_wal_size="2GB")
        bench = Bench(server, retention, options)
        bench.prepare()
        for number in range(options.rounds):
            progress(f"round {number + 1} with {retention} days")
            # The order rotates, because the machine's speed may drift.
            first = number % len(DESIGNS)
            day = bench.live_day(retention + 1 + number, DESIGNS[first:] + DESIGNS[:first])
            for name, figures in day.items():
                rounds[name].append(figures)
    return rounds


def render(results: dict[int, Rounds]) -> str:
    """One table, with the base's own figures, and each other design's ratios to them."""
    units = {**{f"Rate, {protocol}": "events/s" for protocol in PROTOCOLS},
             **{f"CPU, {protocol}": "µs" for protocol in PROTOCOLS},
             "WAL": "kB"}

    def column(rounds: list[Figures], figure: str) -> list[float]:
        return [figures[figure] for figures in rounds]

    lines = [["Design ÷ one ordinary table", *units], ["---"] * (len(units) + 1)]
    for retention, by_design in results.items():
        (base_name, base), *others = by_design.items()
        lines.append([f"**{base_name}, {retention} days**", *(
            f"{cell(column(base, figure))} {unit}" for figure, unit in units.items())])
        lines += [[name, *(ratios(column(rounds, it), column(base, it)) for it in units)]
                  for name, rounds in others]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rounds", type=int, default=5, help="measured days and nights (5)")
    add("--retention", type=int, nargs="+", default=[7, 30], help="in days, at least 2 (7 30)")
    add("--per-day", type=int, default=20_000, help="events a day (20000)")
    add("--events", type=int, default=2000, help="of those, timed with each protocol (2000)")
    add("--clients", type=int, default=4, help="connections that receive and work (4)")
    add("--program", type=Path, help="an inboxd to use instead of making a release build")
    add("--postgresql", type=Path, default=BIN_18, help="the programs of 18 or later")
    add("--folder", default="/var/tmp", help="the place for the servers' data")
    add("--output", type=Path, default=ROOT / "target/benches", help="the place for results")
    options = parser.parse_args()
    if not 0 < options.clients <= options.events <= options.per_day // len(PROTOCOLS):
        parser.error("--events must be at least --clients, and at most half of --per-day")
    return options


def main() -> None:
    options = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    options.output.mkdir(parents=True, exist_ok=True)
    Server.programs = options.postgresql.resolve()
    use_program(options.program)

    results = {retention: measure(retention, options) for retention in options.retention}

    text = render(results)
    (options.output / "webhooks.json").write_text(json.dumps(results))
    (options.output / "webhooks.md").write_text(text)
    print(text)


if __name__ == "__main__":
    main()
