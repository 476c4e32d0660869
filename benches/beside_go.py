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

FIGURES = ["Messages a second", "Consumer's CPU (µs a message)", "Server's CPU (µs a message)",
           "Peak memory (MiB)"]

Figures = dict[str, float]
Results = dict[str, dict[str, list[Figures]]]  # the rounds, by setting and by program


@dataclass(frozen=True)
class Setting:
    interface: str
    messages: int  # so many that a run takes a second or two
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

    def __str__(self) -> str:
        details = {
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
    add("--scale", type=float, default=1, help="a factor for the length of each backlog (1)")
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


def fill_topics(producer: Path, broker: str, settings: list[Setting]) -> None:
    """Fills all topics at once, because each producer first waits for its topic to be created."""
    def produce(arguments: list[str]) -> None:
        subprocess.run([str(producer), f"-brokers={broker}", *arguments], check=True, timeout=600)

    topics = [[f"-topic={setting.topic}", f"-messages={setting.messages}",
               f"-bytes={setting.payload_bytes}", f"-keys={setting.has_keys}"]
              for setting in {it.topic: it for it in settings if it.uses_kafka}.values()]
    # The library refuses to start without its dead-letter topic.
    topics.append(["-topic=orders.dead"])
    with ThreadPoolExecutor(len(topics)) as threads:
        list(threads.map(produce, topics))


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


def measure(server: Server, sql: Callable[..., str], broker: str, program: Path,
            setting: Setting) -> Figures:
    """Lets a new consumer process the setting's backlog into empty tables."""
    sql("truncate inbox, orders restart identity")
    socket_folder = server.folder / "delayed" if setting.is_delayed else server.folder
    variables = {
        "DATABASE_URL": f"postgres://postgres@localhost/postgres?host={socket_folder}",
        "INTERFACE": setting.interface,
        "CONCURRENCY": str(setting.concurrency),
        "MESSAGES": str(setting.messages),
        "KAFKA_BROKERS": broker,
        "TOPIC": setting.topic,
        "GROUP": str(uuid.uuid4()),
        "BATCH_SIZE": str(setting.batch_size),
    }

    def wait_for_orders(count: int) -> None:
        def has_reached() -> bool:
            if consumer.poll() is not None:
                raise subprocess.CalledProcessError(consumer.returncode, program)
            return int(sql(PROGRESS)) >= count
        wait_until(has_reached, f"{count} orders from {program}", seconds=300, interval=0.01)

    server_cpu_before = server.cpu_seconds()
    with running([program], variables) as consumer:
        wait_for_orders(1)
        start, done_at_start = time.monotonic(), int(sql(PROGRESS))
        wait_for_orders(setting.messages)
        rate = (setting.messages - done_at_start) / (time.monotonic() - start)
        consumer_cpu = process_cpu_seconds(consumer.pid)
        server_cpu = server.cpu_seconds() - server_cpu_before
        memory = peak_memory_mib(consumer.pid)

        # A sequence also counts rows that are not committed yet, or were rolled back.
        expected = f"{setting.messages}|{setting.messages}"
        counts = "select count(*), (select count(*) from inbox) from orders"
        wait_until(lambda: sql(counts) == expected, "one order for each message", seconds=30)

    microseconds = 1e6 / setting.messages
    values = [rate, consumer_cpu * microseconds, server_cpu * microseconds, memory]
    return dict(zip(FIGURES, values, strict=True))


def measure_rounds(server: Server, broker: str, programs: Programs, settings: list[Setting],
                   rounds: int) -> Results:
    """In each round, the programs follow each other within a setting, in a rotating order."""
    results: Results = {str(setting): {} for setting in settings}
    with server.session() as sql:
        # The first consumer would otherwise pay for the servers' warm-up.
        measure(server, sql, broker, *programs.contenders(settings[-1])["Peer"])
        for number, setting in itertools.product(range(rounds), settings):
            progress(f"round {number + 1}: {setting}")
            contenders = list(programs.contenders(setting).items())
            first = number % len(contenders)
            for name, contender in contenders[first:] + contenders[:first]:
                figures = measure(server, sql, broker, *contender)
                results[str(setting)].setdefault(name, []).append(figures)
    return results


def measure_all(server: Server, broker: str, programs: Programs, settings: list[Setting],
                rounds: int) -> Results:
    """Without a delay and without waits for the disk, the consumers' own costs weigh most."""
    results: Results = {}
    socket = ".s.PGSQL.5432"
    (server.folder / "delayed").mkdir()
    sockets = [server.folder / "delayed" / socket, server.folder / socket]
    with running([programs.go / "delay", *sockets], {}):
        for is_delayed, group in itertools.groupby(settings, lambda it: it.is_delayed):
            server.stop(signal.SIGINT)
            server.start(fsync="on" if is_delayed else "off", autovacuum="off")
            results |= measure_rounds(server, broker, programs, list(group), rounds)
    return results


def render(results: Results, names: list[str]) -> str:
    """A table of each program's medians, and one of its ratios to the peer in the same round."""
    def column(setting: str, name: str, figure: str) -> list[float]:
        return [figures[figure] for figures in results[setting][name]]

    def median_cell(setting: str, name: str, figure: str) -> str:
        value = median(column(setting, name, figure))
        return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"

    def ratio_cell(setting: str, name: str, figure: str) -> str:
        return ratios(column(setting, name, figure), column(setting, "Peer", figure))

    def table(title: str, name: str, cell: Callable[[str, str, str], str]) -> str:
        rows = [[setting, *(cell(setting, name, figure) for figure in FIGURES)]
                for setting in results]
        return markdown(title, FIGURES, rows)

    tables = [table(f"{name} relative to its peer", name, ratio_cell) for name in names]
    tables += [table(f"{name}, medians", name, median_cell) for name in [*names, "Peer"]]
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

    text = render(results, list(libraries))
    (options.output / "beside_go.json").write_text(json.dumps(results))
    (options.output / "beside_go.md").write_text(text)
    print(text)


if __name__ == "__main__":
    main()
