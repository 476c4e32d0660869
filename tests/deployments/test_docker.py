"""deploy/Dockerfile, with the commands of its first comment."""
import argparse
import re
import tarfile

import yaml

from support import DEPLOY, PROGRAM, REMOTE_HOST, ROOT, DeploymentTest, Image, Postgres, run

# Prints the arguments of `docker run`, and the variables that it could pass on.
RECORDER = """docker() { if [[ $1 == run ]]; then echo "${@:2}"; env; fi; }\n"""


def docker_run(url):
    """Returns the options of the comment's `docker run`, and the variables that it passes."""
    script = "\n".join(re.findall("^#   (.*)", (DEPLOY / "Dockerfile").read_text(), re.M))
    script = re.sub(r"postgres://\S+", url, script)
    arguments, *variables = run("/bin/bash", "-ec", RECORDER + script, env={}).splitlines()
    exported = dict(variable.split("=", 1) for variable in variables)
    parser = argparse.ArgumentParser("docker run")
    parser.add_argument("--env", action="append")
    parser.add_argument("--publish")
    parser.add_argument("image")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args(arguments.split())
    return options, {name: exported[name] for name in options.env}


class Docker(DeploymentTest):
    def test_hadolint_accepts_the_file(self):
        run("hadolint", DEPLOY / "Dockerfile")

    def test_the_program_is_built_on_the_debian_release_that_it_runs_on(self):
        build, final = re.findall(r"^FROM (\S+)", (DEPLOY / "Dockerfile").read_text(), re.M)
        releases = {"trixie": "debian13", "forky": "debian14"}
        self.assertIn(releases[build.split("-")[-1]], final)

    def test_each_mount_has_an_absolute_target_because_buildah_refuses_any_other(self):
        targets = re.findall(r"--mount=\S*target=(\S+)", (DEPLOY / "Dockerfile").read_text())
        self.assertEqual({target[0] for target in targets}, {"/"})

    def test_dependabot_watches_the_dockerfile_and_the_compose_file(self):
        updates = yaml.safe_load((ROOT / ".github/dependabot.yml").read_text())["updates"]
        folders = {update["package-ecosystem"]: update["directory"] for update in updates}
        for ecosystem, name in ("docker", "Dockerfile"), ("docker-compose", "compose.yaml"):
            self.assertTrue((ROOT / folders[ecosystem].lstrip("/") / name).exists(), ecosystem)

    def test_the_image_has_the_licence_files_of_the_archive(self):
        dockerfile = (DEPLOY / "Dockerfile").read_text()
        [(script, output)] = re.findall(r"&& \\\n +(deploy/licences) (\S+)\n", dockerfile)
        folder = self.path(Image().copies[output])
        self.assertEqual(folder, self.path("/usr/share/doc/inboxd"))
        run(script, folder, cwd=ROOT)
        in_image = {file.name: file.read_bytes() for file in folder.iterdir()}

        run("strip", PROGRAM, "-o", self.folder / "built")  # less work for gzip
        path = run(DEPLOY / "release", "--program", "built", "--output", ".", cwd=self.folder)
        with tarfile.open(path.strip()) as archive:
            in_archive = {name.split("/")[-1]: archive.extractfile(name).read()
                          for name in archive.getnames() if "/LICENSE" in name}
        self.assertEqual(set(in_image), {"LICENSE-APACHE", "LICENSE-MIT", "LICENSE-THIRD-PARTY"})
        self.assertTrue(in_image == in_archive, "the texts differ")

    def test_the_first_run_ends_in_a_web_ui_with_an_inbox(self):
        postgres = Postgres(self)
        options, environment = docker_run(postgres.create_roles())
        port = options.publish.split(":")[-1]
        service = self.publish(port, *self.container(options.arguments, environment))

        self.assert_web_ui(service, token=environment["INBOXD_ADMIN_TOKEN"], host=REMOTE_HOST)
        self.assertEqual(service.request("/", host=REMOTE_HOST)[0], 401)
        self.assert_deduplicates(postgres)
        self.assertEqual(service.stop(), 0)
        self.assertNotRegex(service.log.read_text(), "WARN|ERROR")
