#!/usr/bin/env python3
"""Compares the Rust library with a hand-written Go consumer, on a backlog in Kafka.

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
from dataclasses import dataclass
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

# The length of the backlog for each batch size and payload size. A run takes a second or two.
BACKLOGS = {(1, 35): 4_000, (1, 10_000): 4_000, (100, 35): 60_000, (100, 10_000): 20_000}

# The sequence shows the progress without a scan of the table.
ORDERS = "create table orders (id bigserial, customer text, cents bigint)"
PROGRESS = "select coalesce(pg_sequence_last_value('orders_id_seq'), 0)"

FIGURES = ["Messages a second", "Consumer's CPU (µs a message)", "Server's CPU (µs a message)",
           "Peak memory (MiB)"]

Figures = dict[str, float]
Results = dict[str, dict[str, list[Figures]]]  # the rounds, by setting and by program


@dataclass(frozen=True)
class Setting:
    batch_size: int
    payload_bytes: int
    has_keys: bool
    messages: int

    @property
    def topic(self) -> str:
        return f"orders-{self.batch_size}-{self.payload_bytes}-{self.has_keys:d}"

    def __str__(self) -> str:
        batches = "Single" if self.batch_size == 1 else f"Batches of {self.batch_size}"
        keys = "keys" if self.has_keys else "no keys"
        return f"{batches}, {self.payload_bytes:,} bytes, {keys}"


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rounds", type=int, default=5, help="runs of each program in each setting (5)")
    add("--scale", type=float, default=1, help="a factor for the length of each backlog (1)")
    add("--only", default="", help="a regular expression that selects settings by their names")
    add("--library", type=Path, help="a build of the example beside_go, instead of a new one")
    add("--baseline", type=Path, help="another build of that example, which is measured too")
    add("--go", type=Path, help="a folder with builds of the two Go programs, instead of new ones")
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
    settings = [Setting(batch_size, payload_bytes, has_keys, int(messages * options.scale))
                for (batch_size, payload_bytes), messages in BACKLOGS.items()
                for has_keys in (False, True)]
    return [setting for setting in settings if re.search(options.only, str(setting))]


def fill_topics(producer: Path, broker: str, settings: list[Setting]) -> None:
    """Fills all topics at once, because each producer first waits for its topic to be created."""
    def produce(arguments: list[str]) -> None:
        subprocess.run([str(producer), f"-brokers={broker}", *arguments], check=True, timeout=600)

    topics = [[f"-topic={setting.topic}", f"-messages={setting.messages}",
               f"-bytes={setting.payload_bytes}", f"-keys={setting.has_keys}"]
              for setting in settings]
    # The library refuses to start without its dead-letter topic.
    topics.append(["-topic=orders.dead"])
    with ThreadPoolExecutor(len(topics)) as threads:
        list(threads.map(produce, topics))


def peak_memory_mib(pid: int) -> float:
    words = Path(f"/proc/{pid}/status").read_text().split()
    return int(words[words.index("VmHWM:") + 1]) / 1024


@contextlib.contextmanager
def running(program: Path, variables: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([program], env=os.environ | variables) as process:
        try:
            yield process
        finally:
            process.kill()


def measure(server: Server, sql: Callable[..., str], broker: str, program: Path,
            setting: Setting) -> Figures:
    """Lets a new consumer group consume the setting's backlog into empty tables."""
    sql("truncate inbox, orders restart identity")
    variables = {
        "DATABASE_URL": f"postgres://postgres@localhost/postgres?host={server.folder}",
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
    with running(program, variables) as consumer:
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


def measure_rounds(server: Server, broker: str, programs: dict[str, Path],
                   settings: list[Setting], rounds: int) -> Results:
    """In each round, the programs follow each other within a setting, in a rotating order."""
    results: Results = {str(setting): {name: [] for name in programs} for setting in settings}
    names = list(programs)
    with server.session() as sql:
        # The first consumer would otherwise pay for Kafka's warm-up.
        measure(server, sql, broker, programs["Go"], settings[-1])
        for number, setting in itertools.product(range(rounds), settings):
            progress(f"round {number + 1}: {setting}")
            first = number % len(names)
            for name in names[first:] + names[:first]:
                figures = measure(server, sql, broker, programs[name], setting)
                results[str(setting)][name].append(figures)
    return results


def render(results: Results, names: list[str]) -> str:
    """A table of each program's medians, and one of its ratios to Go in the same round."""
    def column(setting: str, name: str, figure: str) -> list[float]:
        return [figures[figure] for figures in results[setting][name]]

    def median_cell(setting: str, name: str, figure: str) -> str:
        value = median(column(setting, name, figure))
        return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"

    def ratio_cell(setting: str, name: str, figure: str) -> str:
        return ratios(column(setting, name, figure), column(setting, "Go", figure))

    def table(title: str, name: str, cell: Callable[[str, str, str], str]) -> str:
        rows = [[setting, *(cell(setting, name, figure) for figure in FIGURES)]
                for setting in results]
        return markdown(title, FIGURES, rows)

    tables = [table(f"{name} relative to Go", name, ratio_cell) for name in names if name != "Go"]
    tables += [table(f"{name}, medians", name, median_cell) for name in names]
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
    programs = {"Library": (options.library or build_library()).resolve(), "Go": go / "consumer"}
    if options.baseline:
        programs = {"Baseline": options.baseline.resolve()} | programs

    with (private_server(options.folder) as server,
          private_broker(server.folder / "kafka", PARTITIONS) as broker):
        # Without waits for the disk, the consumers' own costs weigh most.
        server.start(fsync="off", autovacuum="off")
        server.inboxd("init")
        server.sql(ORDERS)
        fill_topics(go / "producer", broker, settings)
        results = measure_rounds(server, broker, programs, settings, options.rounds)

    text = render(results, list(programs))
    (options.output / "beside_go.json").write_text(json.dumps(results))
    (options.output / "beside_go.md").write_text(text)
    print(text)


if __name__ == "__main__":
    main()
