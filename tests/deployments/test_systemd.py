"""The systemd unit, installed as its first comment describes."""
import re
import shlex
import shutil
import subprocess

from support import DEPLOY, PROGRAM, DeploymentTest, Postgres, Service, run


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
