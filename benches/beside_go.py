#!/usr/bin/env python3
"""Compares each interface of the Rust library with a hand-written Go consumer or with plain sqlx.

Prints Markdown, and writes it to --output together with the raw figures. It needs a quiet machine.
docs/benchmarks.md has method and results. Needs Linux, Python 3.11, cargo, cc and Go, and the
PostgreSQL and Kafka that `tests/setup` installs.
"""
import argparse
import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median

from kafka import private_broker
from report import markdown, ratios
from server import (
    BIN_18,
    ROOT,
    Server,
    private_server,
    process_cpu_seconds,
    progress,
    use_program,
    wait_until,
)

# The library runs five transactions at once by default, and the Go consumer one for each partition.
PARTITIONS = 5

# The sequence shows the progress without a scan of the table.
ORDERS = "create table orders (id bigserial, customer text, cents bigint)"
PROGRESS = "select coalesce(pg_sequence_last_value('orders_id_seq'), 0)"

# Before steady traffic begins, a consumer joins its group and opens its connections for these.
WARM_UP = 500

# In steady traffic, the producer writes the time into `cents`, in microseconds since 1970.
LATENCIES = f"""select to_json(percentile_cont(array[0.5, 0.99]) within group (
        order by 1e3 * extract(epoch from pg_xact_commit_timestamp(xmin)) - cents / 1e3))
    from orders where id > {WARM_UP}"""

Figures = dict[str, float]
Results = dict[str, dict[str, list[Figures]]]  # the rounds, by setting and by program


@dataclass(frozen=True)
class Setting:
    interface: str
    messages: int  # so many that a run takes a few seconds at most
    rate: int = 0  # messages a second in steady traffic, or 0 for a backlog
    batch_size: int = 1
    concurrency: int = PARTITIONS
    payload_bytes: int = 35
    has_keys: bool = False
    is_delayed: bool = False

    @property
    def uses_kafka(self) -> bool:
        return self.interface in ("run", "run_batches")

    @property
    def topic(self) -> str:
        return f"orders-{self.messages}-{self.payload_bytes}-{self.has_keys:d}"

    @property
    def of_server(self) -> dict[str, str]:
        """Without a delay and without waits for the disk, the consumers' own costs weigh most."""
        return {
            "fsync": "on" if self.is_delayed else "off",
            "track_commit_timestamp": "on" if self.rate else "off",
            "autovacuum": "off",
        }

    def __str__(self) -> str:
        details = {
            f"steady at {self.rate:,} a second": self.rate > 0,
            f"batches of {self.batch_size}": self.batch_size > 1,
            f"concurrency {self.concurrency}": self.concurrency != PARTITIONS,
            f"{self.payload_bytes:,} bytes": self.payload_bytes != 35,
            "keys": self.has_keys,
            "delayed": self.is_delayed,
        }
        return ", ".join([self.interface, *filter(details.get, details)])


# Each interface, and the length of its backlog with a delayed connection.
INTERFACES = [
    (Setting("process", 6_000), 1_000),
    (Setting("claim", 6_000), 1_000),
    (Setting("process_batch", 100_000, batch_size=100), 60_000),
    (Setting("run", 6_000), 2_000),
    (Setting("run", 6_000, concurrency=20), 4_000),
    (Setting("run", 12_000, batch_size=100), 4_000),
    (Setting("run_batches", 100_000, batch_size=100), 60_000),
]

SETTINGS = [
    *(setting for setting, _ in INTERFACES),
    Setting("run", 6_000, has_keys=True),
    Setting("run", 4_000, payload_bytes=10_000),
    Setting("run_batches", 100_000, batch_size=100, has_keys=True),
    Setting("run_batches", 20_000, batch_size=100, payload_bytes=10_000),
    *(replace(setting, messages=messages, is_delayed=True) for setting, messages in INTERFACES),
    Setting("run", 400, rate=100),
    Setting("run", 4_000, rate=1_000),
]


@dataclass(frozen=True)
class Programs:
    libraries: dict[str, Path]  # builds of the example beside_go
    go: Path  # the folder with the Go programs

    def contenders(self, setting: Setting) -> dict[str, tuple[Path, Setting]]:
        """What runs in a setting. The Go consumer batches only if its handler does."""
        if not setting.uses_kafka:
            peer = self.libraries["Library"], replace(setting, interface="sqlx")
        elif setting.interface == "run":
            peer = self.go / "consumer", replace(setting, batch_size=1)
        else:
            peer = self.go / "consumer", setting
        return {name: (path, setting) for name, path in self.libraries.items()} | {"Peer": peer}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rounds", type=int, default=5, help="runs of each program in each setting (5)")
    add("--scale", type=float, default=1, help="a factor for the messages of each run (1)")
    add("--only", default="", help="a regular expression that selects settings by their names")
    add("--library", type=Path, help="a build of the example beside_go, instead of a new one")
    add("--baseline", type=Path, help="another build of that example, which is measured too")
    add("--go", type=Path, help="a folder with builds of the Go programs, instead of new ones")
    add("--program", type=Path, help="an inboxd to use instead of making a release build")
    add("--postgresql", type=Path, default=BIN_18, help="the folder with PostgreSQL's programs")
    add("--folder", default="/var/tmp", help="the place for the servers' data")
    add("--output", type=Path, default=ROOT / "target/benches", help="the place for results")
    return parser.parse_args()


def build_library() -> Path:
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    subprocess.run(["cargo", "build", "--release", "--locked", "--target-dir", target,
                    "--no-default-features", "--features", "kafka", "--example", "beside_go"],
                   cwd=ROOT, check=True)
    return target / "release/examples/beside_go"


def build_go(folder: Path) -> Path:
    subprocess.run(["go", "build", "-buildvcs=false", "-o", f"{folder.resolve()}/", "./..."],
                   cwd=ROOT / "benches/consumers", check=True)
    return folder


def choose_settings(options: argparse.Namespace) -> list[Setting]:
    settings = [replace(it, messages=int(it.messages * options.scale)) for it in SETTINGS]
    return [setting for setting in settings if re.search(options.only, str(setting))]


def produce(producer: Path, broker: str, **flags: object) -> None:
    arguments = [f"-{name}={value}" for name, value in flags.items()]
    subprocess.run([str(producer), f"-brokers={broker}", *arguments], check=True, timeout=600)


def fill_topics(producer: Path, broker: str, settings: list[Setting]) -> None:
    """Fills all topics at once, because each producer first waits for its topic to be created."""
    backlogs = {it.topic: it for it in settings if it.uses_kafka and not it.rate}
    topics = [{"topic": topic, "messages": it.messages, "bytes": it.payload_bytes,
               "keys": it.has_keys} for topic, it in backlogs.items()]
    # The library refuses to start without its dead-letter topic.
    topics.append({"topic": "orders.dead"})
    with ThreadPoolExecutor(len(topics)) as threads:
        list(threads.map(lambda flags: produce(producer, broker, **flags), topics))


def peak_memory_mib(pid: int) -> float:
    words = Path(f"/proc/{pid}/status").read_text().split()
    return int(words[words.index("VmHWM:") + 1]) / 1024


@contextlib.contextmanager
def running(command: list[Path], variables: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, env=os.environ | variables) as process:
        try:
            yield process
        finally:
            process.kill()


@dataclass(frozen=True)
class Bench:
    """The running servers, and the producer that feeds Kafka."""
    server: Server
    sql: Callable[..., str]
    broker: str
    producer: Path

    def measure(self, program: Path, setting: Setting) -> Figures:
        self.sql("truncate inbox, orders restart identity")
        if setting.rate:
            return self.measure_steady(program, setting)
        return self.measure_backlog(program, setting)

    def measure_backlog(self, program: Path, setting: Setting) -> Figures:
        """Lets a new consumer process the setting's backlog."""
        server_cpu_before = self.server.cpu_seconds()
        with running([program], self.variables(setting, setting.topic)) as consumer:
            self.wait_for_orders(consumer, 1)
            start, done_at_start = time.monotonic(), int(self.sql(PROGRESS))
            self.wait_for_orders(consumer, setting.messages)
            rate = (setting.messages - done_at_start) / (time.monotonic() - start)
            consumer_cpu = process_cpu_seconds(consumer.pid)
            server_cpu = self.server.cpu_seconds() - server_cpu_before
            memory = peak_memory_mib(consumer.pid)
            self.wait_for_commits(setting.messages)

        return {
            "Messages a second": rate,
            **cpu_figures(consumer_cpu, server_cpu, setting.messages),
            "Peak memory (MiB)": memory,
        }

    def measure_steady(self, program: Path, setting: Setting) -> Figures:
        """Sends messages at the setting's rate to a consumer that has worked off its backlog."""
        topic, total = f"steady-{uuid.uuid4()}", WARM_UP + setting.messages
        produce(self.producer, self.broker, topic=topic, messages=WARM_UP)
        with running([program], self.variables(setting, topic)) as consumer:
            self.wait_for_orders(consumer, WARM_UP)
            self.wait_for_commits(WARM_UP)
            consumer_cpu_before = process_cpu_seconds(consumer.pid)
            server_cpu_before = self.server.cpu_seconds()
            produce(self.producer, self.broker, topic=topic, messages=setting.messages,
                    rate=setting.rate)
            self.wait_for_orders(consumer, total)
            consumer_cpu = process_cpu_seconds(consumer.pid) - consumer_cpu_before
            server_cpu = self.server.cpu_seconds() - server_cpu_before
            self.wait_for_commits(total)

        median_ms, p99_ms = json.loads(self.sql(LATENCIES))
        return {
            **cpu_figures(consumer_cpu, server_cpu, setting.messages),
            "Median latency (ms)": median_ms,
            "p99 latency (ms)": p99_ms,
        }

    def variables(self, setting: Setting, topic: str) -> dict[str, str]:
        folder = self.server.folder / "delayed" if setting.is_delayed else self.server.folder
        return {
            "DATABASE_URL": f"postgres://postgres@localhost/postgres?host={folder}",
            "INTERFACE": setting.interface,
            "CONCURRENCY": str(setting.concurrency),
            "MESSAGES": str(setting.messages),
            "KAFKA_BROKERS": self.broker,
            "TOPIC": topic,
            "GROUP": str(uuid.uuid4()),
            "BATCH_SIZE": str(setting.batch_size),
        }

    def wait_for_orders(self, consumer: subprocess.Popen[bytes], count: int) -> None:
        def has_reached() -> bool:
            if consumer.poll() is not None:
                raise subprocess.CalledProcessError(consumer.returncode, consumer.args)
            return int(self.sql(PROGRESS)) >= count
        wait_until(has_reached, f"{count} orders from {consumer.args!r}", seconds=300,
                   interval=0.01)

    def wait_for_commits(self, count: int) -> None:
        """A sequence also counts rows that are not committed yet, or were rolled back."""
        counts = "select count(*), (select count(*) from inbox) from orders"
        wait_until(lambda: self.sql(counts) == f"{count}|{count}", "one order for each message",
                   seconds=30)


def cpu_figures(consumer_seconds: float, server_seconds: float, messages: int) -> Figures:
    return {
        "Consumer's CPU (µs a message)": 1e6 * consumer_seconds / messages,
        "Server's CPU (µs a message)": 1e6 * server_seconds / messages,
    }


def measure_rounds(bench: Bench, programs: Programs, settings: list[Setting],
                   rounds: int) -> Results:
    """In each round, the programs follow each other within a setting, in a rotating order."""
    results: Results = {str(setting): {} for setting in settings}
    # The first consumer would otherwise pay for the servers' warm-up.
    bench.measure(*programs.contenders(settings[-1])["Peer"])
    for number, setting in itertools.product(range(rounds), settings):
        progress(f"round {number + 1}: {setting}")
        contenders = list(programs.contenders(setting).items())
        first = number % len(contenders)
        for name, contender in contenders[first:] + contenders[:first]:
            results[str(setting)].setdefault(name, []).append(bench.measure(*contender))
    return results


def measure_all(server: Server, broker: str, programs: Programs, settings: list[Setting],
                rounds: int) -> Results:
    results: Results = {}
    socket = ".s.PGSQL.5432"
    (server.folder / "delayed").mkdir()
    sockets = [server.folder / "delayed" / socket, server.folder / socket]
    with running([programs.go / "delay", *sockets], {}):
        for of_server, group in itertools.groupby(settings, lambda it: it.of_server):
            server.stop(signal.SIGINT)
            server.start(**of_server)
            with server.session() as sql:
                bench = Bench(server, sql, broker, programs.go / "producer")
                results |= measure_rounds(bench, programs, list(group), rounds)
    return results


def render(results: Results, names: list[str]) -> str:
    """Tables of each program's medians, and of its ratios to another in the same round."""
    def column(setting: str, name: str, figure: str) -> list[float]:
        return [figures[figure] for figures in results[setting][name]]

    def cell(setting: str, name: str, base: str | None, figure: str) -> str:
        if base:
            return ratios(column(setting, name, figure), column(setting, base, figure))
        value = median(column(setting, name, figure))
        return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"

    def figures_of(setting: str) -> list[str]:
        return list(results[setting]["Peer"][0])

    comparisons = [*itertools.combinations(names, 2), *((name, None) for name in names)]
    tables = []
    # A backlog and steady traffic have different figures, and so different tables.
    for figures, group in itertools.groupby(results, figures_of):
        settings = list(group)
        for name, base in comparisons:
            rows = [[setting, *(cell(setting, name, base, figure) for figure in figures)]
                    for setting in settings]
            title = f"{name} ÷ {base}" if base else f"{name}, medians"
            tables.append(markdown(title, figures, rows))
    return "\n".join(tables)


def main() -> None:
    options = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    settings = choose_settings(options)
    if not settings:
        sys.exit(f"no setting matches {options.only!r}")
    options.output.mkdir(parents=True, exist_ok=True)
    Server.programs = options.postgresql.resolve()
    use_program(options.program)
    go = (options.go or build_go(options.output)).resolve()
    libraries = {"Library": (options.library or build_library()).resolve()}
    if options.baseline:
        libraries["Baseline"] = options.baseline.resolve()

    with (private_server(options.folder) as server,
          private_broker(server.folder / "kafka", PARTITIONS) as broker):
        server.start()
        server.inboxd("init")
        server.sql(ORDERS)
        fill_topics(go / "producer", broker, settings)
        results = measure_all(server, broker, Programs(libraries, go), settings, options.rounds)

    text = render(results, [*libraries, "Peer"])
    (options.output / "beside_go.json").write_text(json.dumps(results))
    (options.output / "beside_go.md").write_text(text)
    print(text)


if __name__ == "__main__":
    main()
