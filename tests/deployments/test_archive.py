"""The archive of a release. INBOXD_TEST_ARCHIVES names a folder with one that is built already."""
import os
import re
import shutil

from support import DEPLOY, PROGRAM, ROOT, CommandFailed, DeploymentTest, Postgres, Service, run

# All that the user has.
TOOLS = ["bash", "gzip", "mkdir", "sha256sum", "tar"]


class Archive(DeploymentTest):
    def test_a_user_without_root_and_rust_adopts_a_table_and_serves_its_page(self):
        environment = self.install()
        self.assert_documentation(environment)
        postgres = Postgres(self)
        environment["DATABASE_URL"] = postgres.create_roles()
        postgres.sql("""set role inboxd;
            create table processed_events (event_id text primary key);
            insert into processed_events values ('old')""")

        flags = ["--inbox=processed_events", "--retention=7d", "--watch=0s", "--yes"]
        self.complete(["inboxd", "adopt", *flags], environment)

        self.assert_page(Service(self, ["inboxd", "serve"], environment), "processed_events")
        self.assertEqual("new", postgres.sql("""insert into processed_events
            values ('old'), ('new') on conflict do nothing returning event_id"""))

    def test_another_program_is_not_packaged(self):
        with self.assertRaisesRegex(CommandFailed, "is not inboxd"):
            run(DEPLOY / "release", "--program", "/bin/true", "--output", self.folder)

    def install(self):
        """Follows docs/installing.md, and returns the user's environment."""
        if archives := os.environ.get("INBOXD_TEST_ARCHIVES"):
            shutil.copytree(archives, self.folder, dirs_exist_ok=True)
        else:
            run("strip", PROGRAM, "-o", self.folder / "built")  # less work for gzip
            run(DEPLOY / "release", "--program", "built", "--output", ".", cwd=self.folder)
        for tool in TOOLS:
            self.path(f"/tools/{tool}").symlink_to(shutil.which(tool))
        environment = {"HOME": self.folder, "PATH": f"{self.folder}/tools"}
        [script] = re.findall("```sh\n(.*?)```", (ROOT / "docs/installing.md").read_text(), re.S)
        output = self.complete(["bash", "-ec", f"((EUID)); {script} echo $PATH"], environment)
        return environment | {"PATH": output.splitlines()[-1]}

    def assert_documentation(self, environment):
        share = self.folder / ".local/share"
        press_tab = f"""source {share}/bash-completion/completions/inboxd
            COMP_WORDS=(inboxd adopt --dr) COMP_CWORD=2; _inboxd inboxd --dr adopt
            echo "${{COMPREPLY[@]}}" """
        self.assertEqual(self.complete(["bash", "-c", press_tab], environment), "--dry-run\n")
        for file, text in [("zsh/site-functions/_inboxd", "#compdef inboxd"),
                           ("fish/vendor_completions.d/inboxd.fish", "complete -c inboxd"),
                           ("doc/inboxd/LICENSE-THIRD-PARTY", "Tokio Contributors")]:
            self.assertIn(text, (share / file).read_text())
        # man finds the pages beside the folders of PATH.
        path = {"PATH": environment["PATH"] + ":/usr/bin"}
        self.assertIn("inboxd-adopt(1)", self.complete(["man", "inboxd"], path))
        self.assertIn("--dry-run", self.complete(["man", "inboxd-adopt"], path))
