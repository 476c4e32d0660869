"""deploy/compose.yaml, as Docker Compose resolves it."""
import json
import os
import subprocess
from pathlib import Path

from support import DEPLOY, REMOTE_HOST, DeploymentTest, Postgres, run

PASSWORD = "0123456789abcdef" * 3
TOKEN = "fedcba9876543210" * 3


class Compose(DeploymentTest):
    def setUp(self):
        super().setUp()
        # A warning makes the JSON invalid.
        self.project = json.loads(run(
            "docker-compose", "--env-file", "/dev/null", "--file", DEPLOY / "compose.yaml",
            "config", "--format", "json", stderr=subprocess.STDOUT,
            env=os.environ | {"PASSWORD": PASSWORD, "ADMIN_TOKEN": TOKEN}))
        self.services = self.project["services"]

    def files(self, name):
        """The files that a service mounts. Docker would create a folder for a missing one."""
        service = self.services[name]
        files = {volume["target"]: Path(volume["source"]).read_text()
                 for volume in service.get("volumes", []) if volume["type"] == "bind"}
        for config in service.get("configs", []):
            target = config.get("target", "/" + config["source"])
            files[target] = self.project["configs"][config["source"]]["content"]
        return files

    def test_the_mounted_files_exist_and_prometheus_accepts_its_own(self):
        for service in self.services:
            for name, text in self.files(service).items():
                self.path(name).write_text(text)
        run("promtool", "check", "config", self.path("/etc/prometheus/prometheus.yml"))

    def test_the_printed_command_writes_a_token_that_is_no_password_of_the_database(self) -> None:
        lines = (DEPLOY / "compose.yaml").read_text().splitlines()[1:3]
        secrets = self.path("/deploy/.env")
        run("sh", "-c", "\n".join(line.removeprefix("#") for line in lines), cwd=self.folder)
        services = json.loads(run(
            "docker-compose", "--env-file", secrets, "--file", DEPLOY / "compose.yaml",
            "config", "--format", "json"))["services"]

        inboxd = services["inboxd"]["environment"]
        for password in inboxd["DATABASE_URL"], json.dumps(services["postgres"]):
            self.assertNotIn(inboxd["INBOXD_ADMIN_TOKEN"], password)

    def test_no_two_services_build_an_image_of_the_same_name(self):
        images = [service.get("image", name)
                  for name, service in self.services.items() if "build" in service]
        self.assertCountEqual(images, set(images))

    def test_the_first_start_ends_in_a_web_ui_and_an_inbox_for_consumers(self):
        postgres, variables = Postgres(self), self.services["postgres"]["environment"]
        database = variables["POSTGRES_DB"]
        postgres.sql(f"create database {database}")
        for _, script in sorted(self.files("postgres").items()):
            postgres.sql(script, database, env=os.environ | variables)

        def container(name):
            environment = {variable: value.replace("@postgres/", f"@{postgres.address}/")
                           for variable, value in self.services[name]["environment"].items()}
            return self.container(self.services[name]["command"], environment, self.files(name))

        inboxd = self.services["inboxd"]
        for name in inboxd["depends_on"]:
            self.complete(*container(name))
        service = self.publish(inboxd["ports"][0]["target"], *container("inboxd"))

        self.assert_web_ui(service, token=TOKEN, host=REMOTE_HOST)
        self.assert_deduplicates(postgres, role="inbox_consumer", database=database)
