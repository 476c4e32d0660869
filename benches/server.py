"""A private PostgreSQL under a clock that can be stepped, for the benchmarks."""
import contextlib
import os
import shutil
import struct
import subprocess
import time
from collections import Counter
from datetime import datetime, timedelta, timezone
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BIN = Path(os.environ.get("PG_BINDIR", "/usr/lib/postgresql/15/bin"))
SHARED_BUFFERS = f"{os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE') >> 22}MB"  # a quarter of the memory, as usual


def wait(process):
    if process.wait():
        raise subprocess.CalledProcessError(process.returncode, process.args)


class Clock:
    """The wall clock of the servers and of inboxd. It can be stepped to another day."""

    def __init__(self, folder):
        shim, self.offset = folder / "clock.so", folder / "clock"
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", shim, ROOT / "tests/behaviour/support/clockshim.c"], check=True)
        self.offset.write_bytes(bytes(8))
        self.environment = {"LD_PRELOAD": str(shim), "CLOCKSHIM_OFFSET_FILE": str(self.offset)}
        self.midnight = datetime.now(timezone.utc).replace(hour=0, minute=0, second=0, microsecond=0)

    def set(self, days, hours):
        self.now = self.midnight + timedelta(days=days, hours=hours)
        with self.offset.open("r+b") as file:  # every process has mapped this file
            file.write(struct.pack("q", int((self.now.timestamp() - time.time()) * 1e9)))


class Server:
    """A private PostgreSQL. It refuses to run as root, and runs as `postgres` then."""

    def __init__(self, folder, clock):
        self.folder, self.clock, self.process, self.user = folder, clock, None, {}
        if os.geteuid() == 0:
            self.user = {"user": "postgres", "group": "postgres", "extra_groups": []}
            shutil.chown(folder, "postgres")
        self.log = (folder / "log").open("a")
        self.environment = os.environ | {"PGHOST": str(folder), "PGUSER": "postgres", "PGDATABASE": "postgres"}

    def create(self, program, *arguments):
        subprocess.run([BIN / program, "-D", self.folder / "data", *arguments], check=True, stdout=self.log, stderr=self.log,
                       env=self.environment, cwd=self.folder, **self.user)

    def start(self, **settings):
        settings |= {"listen_addresses": "", "unix_socket_directories": self.folder, "timezone": "UTC",
                     "shared_buffers": SHARED_BUFFERS, "max_wal_size": "16GB"}  # so that only time starts a checkpoint
        options = [f"--{name}={value}" for name, value in settings.items()]
        self.process = subprocess.Popen(
            [BIN / "postgres", "-D", self.folder / "data", *options], env=self.environment | self.clock.environment,
            stdout=self.log, stderr=self.log, cwd=self.folder, start_new_session=True, **self.user)
        while subprocess.run(["pg_isready", "-q"], env=self.environment).returncode:
            if self.process.poll() is not None:
                wait(self.process)
            time.sleep(0.1)

    def stop(self, how):
        if self.process:
            self.process.send_signal(how)
            self.process.wait()

    def run(self, command, table=None, **options):
        """Starts a client of this server, for which `inbox` is the given table."""
        search_path = f"{table.schema},public" if table else "public"
        environment = self.environment | {"PGOPTIONS": f"-c search_path={search_path} -c client_min_messages=error"}
        return subprocess.Popen(command, env=environment | options.pop("env", {}), **options)

    def sql(self, *statements, table=None):
        """Runs each statement in a transaction of its own, and returns what they print."""
        commands = [argument for statement in statements if statement for argument in ("-c", statement)]
        with self.run(["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", *commands], table, text=True, stdout=subprocess.PIPE,
                      stderr=self.log) as psql:
            output = psql.stdout.read().strip()
        wait(psql)
        return output

    def inboxd(self, *arguments):
        program = ROOT / "target/release/inboxd"
        url = {"DATABASE_URL": f"postgres://postgres@localhost/postgres?host={self.folder}"}
        wait(self.run([program, *arguments], stdout=self.log, stderr=self.log, env=self.clock.environment | url))

    def used(self):
        """What the server has used since it was started."""
        ticks, server = 0, self.process.pid
        for pid in [server, *Path(f"/proc/{server}/task/{server}/children").read_text().split()]:
            with contextlib.suppress(OSError):  # it has just ended, and counts as the server's own
                ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rsplit(")")[1].split()[11:15]))
        wal, pages = self.sql("""select pg_current_wal_lsn() - '0/0', buffers_checkpoint + buffers_clean + buffers_backend
                                 from pg_stat_bgwriter""").split("|")
        return Counter(processor=ticks / os.sysconf("SC_CLK_TCK"), wal=int(wal), written=int(wal) + int(pages) * 8192)
