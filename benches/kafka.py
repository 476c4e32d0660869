"""A private Kafka broker on the loopback interface, from the jars that `tests/setup` installs."""
import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from server import wait_until

JAVA = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", "/var/tmp/inboxd-kafka/*"]
CLUSTER_ID = "aW5ib3hkLWJlbmNoLTAwMQ"

SETTINGS = """
node.id=0
process.roles=broker,controller
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
controller.listener.names=CONTROLLER
controller.quorum.voters=0@127.0.0.1:{controller_port}
log.dirs=data
num.partitions={partitions}
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=8388608
"""


def free_ports() -> tuple[int, int]:
    with socket.create_server(("127.0.0.1", 0)) as a, socket.create_server(("127.0.0.1", 0)) as b:
        return a.getsockname()[1], b.getsockname()[1]


@contextlib.contextmanager
def private_broker(folder: Path, partitions: int) -> Iterator[str]:
    """Yields the address of a broker that creates each topic at its first record."""
    port, controller_port = free_ports()
    folder.mkdir()
    (folder / "server.properties").write_text(
        SETTINGS.format(port=port, controller_port=controller_port, partitions=partitions))
    subprocess.run([*JAVA, "kafka.tools.StorageTool", "format", "--config", "server.properties",
                    "--cluster-id", CLUSTER_ID], cwd=folder, check=True, stdout=subprocess.DEVNULL)

    def is_listening() -> bool:
        if broker.poll() is not None:
            raise RuntimeError(f"Kafka has ended:\n{(folder / 'log').read_text()[-3000:]}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (folder / "log").open("w") as log, subprocess.Popen(
            [*JAVA, "kafka.Kafka", "server.properties"],
            cwd=folder, stdout=log, stderr=log) as broker:
        try:
            wait_until(is_listening, "Kafka", seconds=120)
            yield f"127.0.0.1:{port}"
        finally:
            broker.kill()
