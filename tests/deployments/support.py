"""Runs the command and the environment of a deployment against a private PostgreSQL.

No container engine, cluster or systemd takes part. Only addresses and paths are replaced.
"""
import base64
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
import unittest
import uuid
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
PROGRAM = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/inboxd"
VERSION = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.M)[1]
PATIENCE_SECONDS = 120
NOBODY = 65534
NOT_ROOT = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
# Without a token, inboxd treats a request for this name like one from another machine.
REMOTE_HOST = "inboxd.example.org"


class CommandFailed(AssertionError):
    pass


def run(*command, stderr=subprocess.PIPE, **options):
    """Returns the output of a command, which must succeed."""
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=stderr, text=True,
                            timeout=PATIENCE_SECONDS, **options)
    if result.returncode:
        raise CommandFailed(f"{command}:\n{result.stdout}{result.stderr or ''}")
    return result.stdout


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Process:
    """A server that is not root, and ends with its test."""

    def __init__(self, test, command, environment):
        self.log = test.folder / f"{uuid.uuid4()}.log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [shutil.which("setpriv"), "--pdeathsig=INT", *command], env=environment,
                cwd=test.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **NOT_ROOT)
        test.addCleanup(self.stop, signal.SIGINT)

    def wait_for(self, condition):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                if condition():
                    return
            except (ConnectionError, CommandFailed):
                pass
            time.sleep(0.1)
        raise AssertionError(f"{self.process.args} is not ready:\n{self.log.read_text()}")

    def stop(self, number=signal.SIGTERM):
        self.process.send_signal(number)
        return self.process.wait(PATIENCE_SECONDS)


class Postgres(Process):
    """A server whose TCP connections need a password."""

    def __init__(self, test):
        programs = Path(os.environ.get("INBOXD_TEST_PG_BINDIR")
                        or max(Path("/usr/lib/postgresql").glob("??/bin/initdb")).parent)
        self.folder, self.port = test.folder, free_port()
        self.address, data = f"127.0.0.1:{self.port}", f"data-{self.port}"
        run(programs / "initdb", "-D", data, "-U", "postgres", "-E", "UTF8", "--locale=C",
            "--auth-host=scram-sha-256", "--no-sync", cwd=test.folder, **NOT_ROOT)
        super().__init__(test, [programs / "postgres", "-D", data, "-F", "-h", "127.0.0.1",
                                "-p", str(self.port), "-k", test.folder], {})
        self.wait_for(lambda: self.sql("select 1"))

    def sql(self, script, database="postgres", **options):
        return run("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", self.folder, "-U", "postgres",
                   "-p", str(self.port), database, input=script, **options).strip()

    def create_roles(self):
        """Prepares the database as the docs advise, and returns the service's URL."""
        self.sql((DEPLOY / "roles.sql").read_text() + "alter role inboxd password 'secret'")
        return f"postgres://inboxd:secret@{self.address}/postgres"


class Service(Process):
    def __init__(self, test, command, environment):
        self.port = free_port()
        listen = {"INBOXD_HTTP__LISTEN": f"127.0.0.1:{self.port}"}
        super().__init__(test, command, environment | listen)
        self.wait_for(lambda: self.request("/livez"))

    def request(self, path, token=None, host="localhost", method="GET"):
        """Returns the status code and the body. The token is sent as a browser sends it."""
        headers = {"Host": host}
        if token:
            headers["Authorization"] = "Basic " + base64.b64encode(f"me:{token}".encode()).decode()
        connection = HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_SECONDS)
        try:
            connection.request(method, path, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()


class Endpoint:
    """An HTTP server that gives every request the same answer, and keeps the bodies."""

    def __init__(self, test, status=200, headers=()):
        bodies = self.bodies = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                bodies.append(self.rfile.read(int(self.headers.get("Content-Length", 0))))
                self.send_response_only(status)
                for header in headers:
                    self.send_header(*header)
                self.end_headers()

            do_GET = do_POST

        server = HTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever).start()
        test.addCleanup(server.server_close)
        test.addCleanup(server.shutdown)


class Image:
    """The last stage of the Dockerfile."""

    def __init__(self):
        stage = (DEPLOY / "Dockerfile").read_text().split("\nFROM ")[-1]
        instructions = dict(re.findall(r"^([A-Z]+) (.*)", stage, re.M))
        self.environment = dict(re.findall(r"^ENV (\w+)=(.*)", stage, re.M))
        self.entrypoint = json.loads(instructions["ENTRYPOINT"])
        self.arguments = json.loads(instructions["CMD"])
        # The place in the image of each path of the build stage.
        self.copies = dict(re.findall(r"^COPY --from=build (\S+) (\S+)", stage, re.M))
        self.program = self.copies["/inboxd"]


class DeploymentTest(unittest.TestCase):
    def setUp(self):
        self.folder = Path(tempfile.mkdtemp(prefix="inboxd-test-"))
        self.addCleanup(shutil.rmtree, self.folder)
        if NOT_ROOT:
            os.chown(self.folder, NOBODY, NOBODY)

    def path(self, absolute):
        """The place of a deployment's file in the test's folder."""
        path = self.folder / absolute.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    def container(self, arguments, environment, files=None):
        """The command and the environment of a container with these files mounted."""
        image, files = Image(), files or {}
        if not self.path(image.program).exists():
            shutil.copy(PROGRAM, self.path(image.program))
        for name, text in files.items():
            self.path(name).write_text(text.replace('file = "/', f'file = "{self.folder}/'))
        program, *fixed = image.entrypoint
        return [self.path(program), *fixed, *(arguments or image.arguments)], {
            name: str(self.path(value)) if value in files else value
            for name, value in (image.environment | environment).items()}

    def complete(self, command, environment):
        return run(*command, env=environment, cwd=self.folder, **NOT_ROOT)

    def publish(self, port, command, environment):
        """Starts a container that others reach at this port."""
        self.assertEqual(environment["INBOXD_HTTP__LISTEN"], f"0.0.0.0:{port}")
        return Service(self, command, environment)

    def assert_web_ui(self, service, inbox="inbox", **request):
        service.wait_for(lambda: '"healthy"' in service.request("/healthz")[1])
        code, page = service.request("/", **request)
        self.assertEqual(code, 200, page)
        self.assertRegex(page, rf">(public\.)?{inbox}\s*<")

    def assert_deduplicates(self, postgres, inbox="inbox", role="inboxd", database="postgres"):
        insert = f"""set role {role}; insert into {inbox} (message_id, topic)
            values ('{uuid.uuid4()}', 'new') on conflict do nothing returning topic"""
        self.assertEqual([postgres.sql(insert, database) for _ in range(2)], ["new", ""])
