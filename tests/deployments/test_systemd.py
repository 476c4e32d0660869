"""The systemd unit, installed as its first comment describes."""
import re
import shlex
import shutil
import subprocess

from support import DEPLOY, PROGRAM, ROOT, DeploymentTest, Endpoint, Postgres, Service, run


class Systemd(DeploymentTest):
    def setUp(self):
        super().setUp()
        unit = (DEPLOY / "systemd/inboxd@.service").read_text()
        shutil.copy(PROGRAM, self.path(re.search(r"Copy the program to (\S+)", unit)[1]))
        self.unit = unit.replace("=/", f"={self.folder}/")

    def test_systemd_accepts_the_unit(self):
        self.path("inboxd@.service").write_text(self.unit)
        # It ends with 0 even if a key is unknown.
        self.assertEqual("", run("systemd-analyze", "verify", self.path("inboxd@orders.service"),
                                 stderr=subprocess.STDOUT))

    def test_the_first_start_creates_the_inbox_and_a_restart_keeps_it(self):
        postgres = Postgres(self)
        settings = dict(re.findall(r"^(\w+)=(.*)", self.unit.replace("%i", "orders"), re.M))
        file, variable = re.search(r"Write (\S+) .*?(\w+)=postgres:", self.unit, re.S).groups()
        self.assertEqual(settings["EnvironmentFile"], str(self.path(file)))
        environment = {variable: postgres.create_roles()}

        for _ in range(2):
            service = Service(self, shlex.split(settings["ExecStart"]), environment)
            self.assert_web_ui(service)
            self.assert_deduplicates(postgres)
            self.assertEqual(service.stop(), 0)
        self.assertEqual(postgres.sql("select count(*) from inbox"), "2")

    def test_the_cron_line_of_the_docs_sends_a_heartbeat_only_while_all_is_well(self):
        page = (ROOT / "docs/health.md").read_text()
        [line] = re.findall(r"^```crontab\n(?:\S+ ){5}(.*)\n```", page, re.M)
        self.assertNotIn("%", line, "cron turns this into a line break")
        monitor = Endpoint(self)

        def sends_heartbeat(service):
            monitor.bodies.clear()
            command = line.replace("https://heartbeat.example.org", monitor.url)
            subprocess.run(["sh", "-c", command.replace(":8087", f":{service.port}")],
                           capture_output=True)
            return bool(monitor.bodies)

        command = shlex.split(re.search(r"^ExecStart=(.*)", self.unit, re.M)[1])
        environment = {"DATABASE_URL": Postgres(self).create_roles()}
        service = Service(self, command, environment)
        self.assert_web_ui(service)
        self.assertTrue(sends_heartbeat(service))
        service.stop()
        self.assertFalse(sends_heartbeat(service))

        webhook = Endpoint(self, 429, [("Retry-After", "600")])
        service = Service(self, command, environment | {"INBOXD_WEBHOOK__URL": webhook.url})
        service.wait_for(lambda: '"warning"' in service.request("/healthz")[1])
        self.assertFalse(sends_heartbeat(service))
