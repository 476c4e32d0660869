"""The checks and the notes of a release. test_helm.py has the tests of its chart."""
import re
import shutil

from support import DEPLOY, ROOT, CommandFailed, DeploymentTest, run

ALLOWED = """\
NOT RUN  tests on Citus: set INBOXD_TEST_CITUS_BINDIR to the bin folder of its PostgreSQL
NOT RUN  the cases with a real full disk: they need the privilege to mount a file system
NOT RUN  on PostgreSQL 19, neighbours::dumps::*: needs its client programs
NOT RUN  on PostgreSQL 14, a case with published columns: needs 15
"""

PROJECT = {
    "Cargo.toml": 'version = "1.2.3"\nrepository = "https://example.org/inboxd"\n',
    "CHANGELOG.md": "## 1.2.3, 2027-01-31\n",
    "README.md": "", "docs/installing.md": "", "src/lib.rs": "",
}


class Release(DeploymentTest):
    def prepare(self, *arguments, changes=None):
        """Runs the script in a project that is ready for a release, apart from these files."""
        for name, text in (PROJECT | (changes or {})).items():
            self.path(name).write_text(text)
        script = shutil.copy(DEPLOY / "prepare-release", self.path("deploy/prepare-release"))
        return run(script, *arguments)

    def check_not_run(self, lines, in_workflow="true"):
        run("env", f"GITHUB_ACTIONS={in_workflow}", ROOT / "tests/check-not-run", "-", input=lines)

    def test_a_rehearsal_takes_the_version_from_the_manifest(self):
        self.assertEqual(self.prepare("version", ""), "1.2.3\n")

    def test_the_tag_and_the_changelog_must_have_the_version_of_the_manifest(self):
        self.assertEqual(self.prepare("version", "v1.2.3"), "1.2.3\n")
        with self.assertRaisesRegex(CommandFailed, "but Cargo.toml has 1.2.3"):
            self.prepare("version", "v1.2.30")
        for text in "## 1.2.2, 2027-01-01", "## Unreleased\n## 1.2.3, 2027-01-31":
            with self.assertRaisesRegex(CommandFailed, "CHANGELOG.md must have"):
                self.prepare("version", "v1.2.3", changes={"CHANGELOG.md": text})

    def test_a_part_that_was_not_run_stops_a_release_unless_it_is_allowed(self):
        self.check_not_run("")
        self.check_not_run(ALLOWED)
        for part in ["Compose and Helm: install micromamba",
                     "on PostgreSQL 18, neighbours::dumps::*: needs its client programs"]:
            with self.assertRaisesRegex(CommandFailed, re.escape(part)):
                self.check_not_run(f"{ALLOWED}NOT RUN  {part}\n")

    def test_only_a_workflow_may_leave_out_citus(self):
        with self.assertRaisesRegex(CommandFailed, "tests on Citus"):
            self.check_not_run(ALLOWED, in_workflow="")

    def test_each_place_that_assumes_an_unpublished_crate_is_listed(self):
        self.prepare("unpublished")
        for name, text in [("src/lib.rs", '//! inboxd = { path = "../inboxd" }'),
                           ("README.md", "cargo install --path . --locked"),
                           ("docs/installing.md", "No crate has been published yet"),
                           ("Cargo.toml", 'version = "1.2.3"')]:
            with self.assertRaisesRegex(CommandFailed, f"\n{name}:"):
                self.prepare("unpublished", changes={name: text})

    def test_the_notes_name_the_image_and_link_to_the_files_of_the_tag(self):
        url = "https://example.org/team/inboxd"
        notes = run(DEPLOY / "prepare-release", "notes", "1.2.3", "example.org/team/inboxd", url)
        self.assertIn("`example.org/team/inboxd:1.2.3`", notes)
        self.assertNotIn("{", notes)
        for link in re.findall(r"\]\(([^)#]*)", notes):
            self.assertTrue((ROOT / link.removeprefix(f"{url}/blob/v1.2.3/")).is_file(), link)
