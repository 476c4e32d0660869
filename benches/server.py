"""A private PostgreSQL under a clock that can be stepped, for the benchmarks."""
import contextlib
import os
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from datetime import datetime, timedelta, timezone
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BIN = Path(os.environ.get("INBOXD_TEST_PG_BINDIR", "/usr/lib/postgresql/15/bin"))
BIN_18 = Path("/var/tmp/inboxd-postgresql-18/bin")  # see `tests/setup postgresql 18`
MEMORY_MB = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2**20


def wait(process):
    if process.wait():
        raise subprocess.CalledProcessError(process.returncode, process.args)


def wait_until(condition, what, seconds=1800, interval=0.05):
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}")
        time.sleep(interval)


def progress(text):
    print(time.strftime("%T"), text, file=sys.stderr, flush=True)


def process_cpu_seconds(pid: int) -> float:
    """Python lacks `clock_getcpuclockid`, so this computes Linux's number for that clock."""
    return time.clock_gettime(~pid << 3 | 2)


def use_program(path):
    """Chooses the inboxd to measure. Without a path, it makes a release build."""
    if not path:
        target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
        subprocess.run(["cargo", "build", "--release", "--locked", "--target-dir", target],
                       cwd=ROOT, check=True)
        path = target / "release/inboxd"
    if not os.access(path, os.X_OK):
        sys.exit(f"{path} is not a program: build it, or leave out --program")
    Server.program = path.resolve()


@contextlib.contextmanager
def cores_kept_awake():
    """Spins on each core at the lowest priority, which takes no time from other processes.

    A host takes milliseconds to wake an idle virtual core. That has doubled the p99 latency.
    """
    with contextlib.ExitStack() as stack:
        for core in os.sched_getaffinity(0):
            spinner = stack.enter_context(subprocess.Popen(
                ["chrt", "--idle", "0", "taskset", "--cpu-list", str(core),
                 "sh", "-c", "while kill -0 $PPID; do :; done"]))
            stack.callback(spinner.kill)
        yield


@contextlib.contextmanager
def private_server(parent):
    """Yields a server that is ready to be started, and removes it. A failure prints its log."""
    with tempfile.TemporaryDirectory(prefix="inboxd-bench-", dir=parent) as folder:
        os.chmod(folder, 0o755)
        server = Server(Path(folder), Clock(Path(folder)))
        try:
            server.initdb()
            yield server
        except Exception:
            print(Path(folder, "log").read_text()[-3000:], file=sys.stderr)
            raise
        finally:
            server.stop(signal.SIGQUIT)


class Clock:
    """The wall clock of the servers and of inboxd. It can be stepped to another day."""

    def __init__(self, folder):
        shim, self.offset = folder / "clock.so", folder / "clock"
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", shim,
                        ROOT / "tests/behaviour/support/clockshim.c"], check=True)
        self.offset.write_bytes(bytes(8))
        self.environment = {"LD_PRELOAD": str(shim), "CLOCKSHIM_OFFSET_FILE": str(self.offset)}
        now = datetime.now(timezone.utc)
        self.midnight = now.replace(hour=0, minute=0, second=0, microsecond=0)

    def set(self, days, hours):
        self.now = self.midnight + timedelta(days=days, hours=hours)
        with self.offset.open("r+b") as file:  # every process has mapped this file
            file.write(struct.pack("q", int((self.now.timestamp() - time.time()) * 1e9)))


class Server:
    """A private PostgreSQL. It refuses to run as root, and runs as `postgres` then."""

    programs = BIN  # the folder with PostgreSQL's programs
    program = None  # see `use_program`
    baseline = None  # another build of inboxd, which keeps the database `baseline`

    def __init__(self, folder, clock):
        self.folder, self.clock, self.process, self.user = folder, clock, None, {}
        if os.geteuid() == 0:
            self.user = {"user": "postgres", "group": "postgres", "extra_groups": []}
            shutil.chown(folder, "postgres")
        self.log = (folder / "log").open("a")
        self.environment = os.environ | {
            "PGHOST": str(folder), "PGUSER": "postgres", "PGDATABASE": "postgres"}

    def initdb(self):
        arguments = "-Upostgres", "-Atrust", "-EUTF8", "--locale=C", "--no-sync"
        subprocess.run([self.programs / "initdb", "-D", self.folder / "data", *arguments],
                       check=True, stdout=self.log, stderr=self.log, env=self.environment,
                       cwd=self.folder, **self.user)

    def start(self, wrapper=(), **settings):
        """`wrapper` is a command that runs the server, such as valgrind."""
        settings = {"listen_addresses": "", "unix_socket_directories": self.folder,
                    "timezone": "UTC", "shared_buffers": f"{MEMORY_MB // 4}MB",
                    "max_wal_size": "16GB"} | settings  # so that only time starts a checkpoint
        options = [f"--{name}={value}" for name, value in settings.items()]
        self.process = subprocess.Popen(
            [*wrapper, self.programs / "postgres", "-D", self.folder / "data", *options],
            env=self.environment | self.clock.environment,
            stdout=self.log, stderr=self.log, cwd=self.folder, process_group=0, **self.user)
        while subprocess.run(["pg_isready", "-q"], env=self.environment).returncode:
            if self.process.poll() is not None:
                wait(self.process)
            time.sleep(0.1)

    def stop(self, how):
        if self.process:
            self.process.send_signal(how)
            self.process.wait()

    def spawn(self, command, table=None, settings="", **options):
        """Starts a client of this server, for which `inbox` is the given table."""
        search_path = f"{table.schema},public" if table else "public"
        environment = self.environment | {
            "PGDATABASE": table.database if table else "postgres",
            "PGOPTIONS": f"-c search_path={search_path} -c client_min_messages=error {settings}"}
        return subprocess.Popen(command, env=environment | options.pop("env", {}), **options)

    def sql(self, *statements, table=None):
        """Runs each statement in a transaction of its own, and returns what they print."""
        commands = [argument for statement in statements if statement
                    for argument in ("-c", statement)]
        with self.spawn(["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", *commands], table, text=True,
                        stdout=subprocess.PIPE, stderr=self.log) as psql:
            output = psql.stdout.read().strip()
        wait(psql)
        return output

    def sql_file(self, path, table, **variables):
        options = [f"--set={name}={value}" for name, value in variables.items()]
        wait(self.spawn(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", *options, "-f", path], table,
                        stdout=self.log, stderr=self.log))

    def inboxd(self, *arguments, database="postgres"):
        wait(self.start_inboxd(*arguments, database=database))

    def inboxd_output(self, *arguments):
        return self.start_inboxd(*arguments, stdout=subprocess.PIPE).communicate()[0]

    def start_inboxd(self, *arguments, database="postgres", stdout=None, **variables):
        url = {"DATABASE_URL": f"postgres://postgres@localhost/{database}?host={self.folder}"}
        program = self.baseline if database == "baseline" else self.program
        return self.spawn([program, *arguments], stdout=stdout or self.log, stderr=self.log,
                          env=self.clock.environment | url | variables)

    @contextlib.contextmanager
    def session(self, table=None):
        """Yields a function like `sql`, whose statements all use one connection."""
        def sql(*statements):
            print(*statements, r"\echo END", sep=";\n", file=psql.stdin, flush=True)
            output = ""
            for line in psql.stdout:
                if line == "END\n":
                    return output.strip()
                output += line
            raise subprocess.CalledProcessError(psql.wait(), statements)

        with self.spawn(["psql", "-XqAt", "-v", "ON_ERROR_STOP=1"], table, text=True,
                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log) as psql:
            yield sql

    def cpu_seconds(self) -> float:
        """The CPU time of all the server's processes since its start."""
        server = self.process.pid
        children = Path(f"/proc/{server}/task/{server}/children")
        # A backend that ends meanwhile would be counted twice, or not at all.
        for _ in range(100):
            with contextlib.suppress(OSError):
                pids = children.read_text().split()
                running = sum(process_cpu_seconds(int(pid)) for pid in [server, *pids])
                fields = Path(f"/proc/{server}/stat").read_text().rsplit(")")[1].split()
                ended = sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")  # cutime, cstime
                if pids == children.read_text().split():
                    return running + ended
            time.sleep(0.001)
        raise TimeoutError("the server's processes keep changing")
