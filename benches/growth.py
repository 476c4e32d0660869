"""Measures how the CPU time of inboxd's work grows with the partitions, and with the inboxes.

Each round works on a fresh copy of a database, so that a command may change or remove its inbox.
"""
import argparse
import contextlib
import functools
import json
import resource
import socket
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import pairwise, product
from pathlib import Path
from statistics import median

from report import cell, markdown
from server import Server, private_server, process_cpu_seconds, progress, wait_until

AHEAD_DAYS = 7
FEWEST_PARTITIONS = 10
# An undo reads the catalog again for each partition. With 400, that takes minutes.
MOST_UNDONE_PARTITIONS = 100
LONGEST_JUMP_DAYS = 300  # an inbox cannot have more than a year of partitions in advance
# Multiplying the size by some factor may multiply the CPU time by this much more.
ALLOWANCE = 1.5
# Less counts as this much. The kernel reports the time of an ended backend in ticks of 10 ms.
RESOLUTION_MS = {"inboxd": 0.01, "server": 10}
# The first line of a statement that each health check sends once.
CHECK_MARK = "-- connections:"
# A request is repeated for this long, because most take less than a millisecond.
REQUEST_SECONDS = 0.05
COUNTED_CHECKS = 2
TOKEN = "the-token-of-the-benchmark"

# In the order of a round. The run at night creates, closes and drops a partition of each inbox.
COMMANDS = {
    "status": "status",
    "partitions": "partitions",
    "history": "history",
    "plan": "plan",
    "plan --days 7": "plan --days=7",
    "policy": "policy",
    "message": "message {key}",
    "run": "run",
    "hold": "hold {yesterday} --inbox=inbox0",
    "release": "release {yesterday} --inbox=inbox0",
    "pause": "pause --for=1h",
    "resume": "resume",
    "message --forget": "message {key} --forget --inbox=inbox0",
    "repair": "repair --inbox=inbox0",
    "run, at night": "run",
    "policy --retention": "policy --inbox=inbox0 --retention=3000d",
    "acknowledge": "acknowledge {yesterday} --inbox=inbox0",
    "init": "init --inbox=another",
    "unmanage": "unmanage --inbox=inbox0",
    "adopt": "adopt --inbox=inbox0 --retention=3000d --watch=0s --yes",
    "adopt --undo": "adopt --inbox=inbox0 --undo --yes",
}
ENDPOINTS = [
    "/livez", "/readyz", "/healthz", "/metrics", "/v1/status", "/v1/inboxes", "/v1/inboxes/inbox0",
    "/v1/inboxes/inbox0/partitions", "/v1/inboxes/inbox0/policy", "/v1/messages?key={key}",
    "/v1/plan", "/v1/runs", "/v1/runs/{run}", "/v1/events",
    "/", "/inbox?name=inbox0", "/message?key={key}", "/history", "/run?id={run}",
]

Cost = dict[str, float]  # the milliseconds of CPU time in "inboxd" and on the "server"
# For each series, size and operation, the cost in each round.
Results = dict[str, dict[int, dict[str, list[Cost]]]]


@dataclass(frozen=True)
class Size:
    partition_by: str
    partitions: int = FEWEST_PARTITIONS
    inboxes: int = 1

    @property
    def is_guarded(self) -> bool:
        return self.partition_by == "inbox_day"

    @property
    def is_undone(self) -> bool:
        """An undo refuses a UUIDv7 inbox."""
        return self.is_guarded and self.partitions <= MOST_UNDONE_PARTITIONS

    @property
    def past_days(self) -> int:
        return self.partitions - AHEAD_DAYS - 1

    @property
    def names(self) -> list[str]:
        return [f"inbox{number}" for number in range(self.inboxes)]


class Site:
    """A server whose inboxes have one message in each past partition."""

    def __init__(self, server: Server, size: Size) -> None:
        self.server, self.size = server, size
        self.last_run = ""

    def key(self, day: int) -> str:
        """The UUIDv7 of that day's message."""
        sent = self.server.clock.midnight + timedelta(days=day)
        return f"{int(sent.timestamp()) * 1000:012x}70008000000000000000"

    def complete(self, text: str) -> str:
        yesterday = self.size.past_days - 1
        date = self.server.clock.midnight.date() + timedelta(days=yesterday)
        return text.format(key=self.key(yesterday), yesterday=date, run=self.last_run)

    def create(self) -> None:
        server, size = self.server, self.size
        config = server.folder / "inboxd.toml"
        config.write_text("".join(f"[[inbox]]\ntable = '{name}'\n" for name in size.names))
        # A UUIDv7 inbox begins with its past partitions. The other kind has to live through them.
        server.clock.set(days=0 if size.is_guarded else size.past_days, hours=12)
        server.inboxd("init", "--config", config, f"--partition-by={size.partition_by}",
                      f"--retention={size.past_days}d", "--removal-delay=0s")
        with server.session() as sql:
            for day in range(size.past_days):
                sql(*(f"insert into {name} values ('{self.key(day)}', 'orders')"
                      for name in size.names))
                if size.is_guarded:
                    self.begin_day(day + 1)
        self.last_run = server.sql("vacuum analyze", "select max(id) from inboxd.runs")
        partitions = server.sql("select count(*) from pg_partition_tree('inbox0') where isleaf")
        assert int(partitions) == size.partitions, f"{size} has {partitions} partitions"

    def begin_day(self, day: int) -> None:
        """Only a few days get a run. That of the first one begins the oldest one's retention."""
        server, days_left = self.server, self.size.past_days - day
        server.clock.set(days=day, hours=12)
        if day % LONGEST_JUMP_DAYS == 1 or not days_left:
            if self.size.past_days > AHEAD_DAYS:
                ahead = max(min(days_left, LONGEST_JUMP_DAYS), AHEAD_DAYS)
                server.inboxd("policy", "--all", f"--ahead={ahead}")
            server.inboxd("run")

    def measure_round(self) -> dict[str, Cost]:
        self.server.clock.set(days=self.size.past_days, hours=13)
        self.server.sql("drop database if exists copy",
                        "create database copy template postgres strategy file_copy")
        return self.measure_requests() | self.measure_check() | self.measure_commands()

    def measure_commands(self) -> dict[str, Cost]:
        server, costs = self.server, {}
        for name, command in COMMANDS.items():
            if name == "adopt --undo" and not self.size.is_undone:
                continue
            if name == "run, at night":
                server.clock.set(days=self.size.past_days + 1, hours=13)
            if name == "acknowledge":
                partition = self.complete("inboxd_partitions.inbox0_{yesterday}").replace("-", "_")
                server.sql(r"\connect copy", f"drop table {partition}")
            arguments = [*self.complete(command).split(), "--reason=benchmark"]
            work = functools.partial(server.inboxd, *arguments, database="copy")
            costs[name] = self.cost(ended_clients_seconds, work)
        return costs

    def measure_requests(self) -> dict[str, Cost]:
        costs = {}
        with self.service(INBOXD_OBSERVER__INTERVAL="60s") as (seconds, get):
            for path in ENDPOINTS:
                repeat = functools.partial(repeat_request, get, self.complete(path))
                costs[f"GET {path.split('?')[0]}"] = self.cost(seconds, repeat)
        return costs

    def measure_check(self) -> dict[str, Cost]:
        """A check that finds no change, and sends no test insert. `status` does all the rest."""
        with (self.server.folder / "log").open(errors="replace") as log:
            log.seek(0, 2)

            def await_checks(count: int) -> str:
                """Returns the statements that the server has logged meanwhile."""
                logged = []

                def have_ended() -> bool:
                    logged.append(log.read())
                    return "".join(logged).count(CHECK_MARK) >= count

                wait_until(have_ended, "a health check", seconds=300, interval=0.005)
                return "".join(logged)

            def repeat() -> int:
                return await_checks(COUNTED_CHECKS).count(CHECK_MARK)

            with self.service(INBOXD_OBSERVER__INTERVAL="100ms",
                              PGOPTIONS="-c log_statement=all") as (seconds, _):
                wait_until(lambda: "-- test_insert:" not in await_checks(2), "the test inserts",
                           seconds=600, interval=0)
                return {"health check": self.cost(seconds, repeat)}

    @contextlib.contextmanager
    def service(
        self, **variables: str
    ) -> Iterator[tuple[Callable[[], float], Callable[[str], bytes]]]:
        """Once its first run has ended, yields the service's CPU clock and a client for it."""
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = f"127.0.0.1:{free.getsockname()[1]}"

        def get(path: str) -> bytes:
            request = urllib.request.Request(f"http://{address}{path}",
                                             headers={"Authorization": f"Bearer {TOKEN}"})
            with urllib.request.urlopen(request, timeout=300) as response:
                return response.read()

        def has_run() -> bool:
            with contextlib.suppress(OSError):
                last_run = json.loads(get("/v1/status"))["last_run"]
                return last_run and datetime.fromisoformat(last_run["started_at"]) >= start
            return False

        start = datetime.fromisoformat(self.server.sql("select now()"))
        process = self.server.start_inboxd(
            "serve", database="copy", INBOXD_HTTP__LISTEN=address, INBOXD_ADMIN_TOKEN=TOKEN,
            INBOXD_SCHEDULE__CRON="0 3 * * *", **variables)
        try:
            wait_until(has_run, "the service's first run", seconds=300)
            yield lambda: process_cpu_seconds(process.pid), get
        finally:
            process.terminate()
            process.wait()

    def cost(self, inboxd_seconds: Callable[[], float], work: Callable[[], int | None]) -> Cost:
        """If `work` repeats its operation, it returns how often."""
        clocks = {"inboxd": inboxd_seconds, "server": self.server.cpu_seconds}
        before = {side: clock() for side, clock in clocks.items()}
        count = work() or 1
        return {side: 1000 * (clock() - before[side]) / count for side, clock in clocks.items()}


def repeat_request(get: Callable[[str], bytes], path: str) -> int:
    count, end = 0, time.monotonic() + REQUEST_SECONDS
    while time.monotonic() < end:
        get(path)
        count += 1
    return count


def ended_clients_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure_sizes(
    sizes: list[Size], options: argparse.Namespace
) -> dict[Size, dict[str, list[Cost]]]:
    """Each round visits all sizes, because a shared machine's speed drifts within minutes."""
    costs: dict[Size, dict[str, list[Cost]]] = {size: {} for size in sizes}
    with contextlib.ExitStack() as servers:
        sites = [Site(servers.enter_context(private_server(options.folder)), size)
                 for size in costs]
        for site in sites:
            site.server.start(fsync="off", autovacuum="off", shared_buffers="256MB",
                              max_locks_per_transaction=1024, checkpoint_timeout="1d")
            site.create()
        for _, site in product(range(options.rounds), sites):
            progress(site.size)
            for name, cost in site.measure_round().items():
                costs[site.size].setdefault(name, []).append(cost)
    return costs


def measure(options: argparse.Namespace) -> Results:
    if min(options.partitions) < FEWEST_PARTITIONS:
        raise SystemExit(f"an inbox needs at least {FEWEST_PARTITIONS} partitions")
    series = {
        "partitions": {count: Size("inbox_day", count) for count in options.partitions},
        "UUIDv7 partitions": {count: Size("message_id", count) for count in options.partitions},
        "inboxes": {count: Size("inbox_day", inboxes=count) for count in options.inboxes},
    }
    costs = measure_sizes([size for sizes in series.values() for size in sizes.values()], options)
    return {name: {count: costs[sizes[count]] for count in sorted(sizes)}
            for name, sizes in series.items()}


def growth(small: list[Cost], large: list[Cost], side: str) -> list[float]:
    """The factor by which the cost has grown, in each round."""
    least = RESOLUTION_MS[side]
    return [max(after[side], least) / max(before[side], least)
            for before, after in zip(small, large)]


def table(title: str, columns: dict[str, dict[str, str]]) -> str:
    """Each column has a cell for most operations."""
    names = dict.fromkeys(name for cells in columns.values() for name in cells)
    return markdown(title, columns, [
        [f"`{name}`", *(cells.get(name, "") for cells in columns.values())] for name in names])


def milliseconds(rounds: list[Cost]) -> str:
    return "+".join(f"{median(cost[side] for cost in rounds):.0f}" for side in RESOLUTION_MS)


def render(results: Results, _folder: Path) -> str:
    """The first table has the last step of each series. The list of misses covers all steps."""
    ratios, times, misses = {}, {}, []
    for series, by_size in results.items():
        for count, costs in by_size.items():
            times[f"{count} {series}"] = {name: milliseconds(costs[name]) for name in costs}
        for (small, large), side in product(pairwise(by_size), RESOLUTION_MS):
            step = f"{large} ÷ {small} {series}, {side}"
            factors = {name: growth(rounds, by_size[large][name], side)
                       for name, rounds in by_size[small].items() if name in by_size[large]}
            misses += [f"- `{name}`, {step}: {median(values):.1f}\n"
                       for name, values in factors.items()
                       if median(values) > ALLOWANCE * large / small]
            if large == max(by_size):
                ratios[step] = {name: cell(factors[name], "{:.1f}".format) for name in factors}
    return "\n".join([
        table("Growth of the CPU time", ratios),
        table("CPU time in inboxd and on the server, ms", times),
        f"### More than {ALLOWANCE} times the growth of the size\n",
        "".join(misses) or "None.\n"])


def check(results: Results) -> None:
    """Fails if a clock is broken, which would otherwise look like no growth."""
    for costs in (costs for by_size in results.values() for costs in by_size.values()):
        assert all(cost["inboxd"] > 0 for rounds in costs.values() for cost in rounds), costs
        for name in "status", "health check":
            assert all(cost["server"] > 0 for cost in costs[name]), costs[name]
