"""The archive of a release. INBOXD_TEST_ARCHIVES names a folder with one that is built already."""
import os
import re
import shlex
import shutil

from support import (DEPLOY, PROGRAM, ROOT, CommandFailed, DeploymentTest, Postgres, Process,
                     Service, run)

# All that the user has.
TOOLS = ["bash", "gzip", "mkdir", "sha256sum", "tar"]

TABLES = """set role inboxd;
    create table processed_events (event_id text primary key);
    insert into processed_events values ('old');
    create table work (event_id text);
    create sequence deliveries start 2"""

# It gets the messages 1, 2, 3 and so on, each of them twice.
CONSUMER = r"""with new as (
      insert into processed_events values (nextval('deliveries') / 2)
      on conflict do nothing returning event_id
    )
    insert into work select event_id from new \watch 0.05
"""

IS_PARTITIONED = "select relkind = 'p' from pg_class where oid = 'processed_events'::regclass"


def commands_of_the_readme():
    _, section = (ROOT / "README.md").read_text().split("## Adopt your table")
    scripts = "".join(re.findall("```sh\n(.*?)```", section, re.S))
    return [shlex.split(line) for line in scripts.splitlines() if line.startswith("inboxd ")]


class Archive(DeploymentTest):
    def test_a_user_without_root_and_rust_adopts_a_table_in_use_as_the_readme_says(self):
        environment = self.install()
        self.assert_documentation(environment)
        postgres = Postgres(self)
        environment["DATABASE_URL"] = postgres.create_roles()
        environment["INBOXD_WATCH"] = "3s"  # in place of a minute
        postgres.sql(TABLES)
        self.path("/consumer.sql").write_text(CONSUMER)
        consumer = Process(self, [shutil.which("psql"), "-XAtq", "-v", "ON_ERROR_STOP=1",
                                  "-f", "consumer.sql", environment["DATABASE_URL"]], {})
        self.wait_for_work(postgres, consumer)
        dry_run, adopt, serve = commands_of_the_readme()

        self.assertIn("allows its conversion", self.complete(dry_run, environment))
        self.assertEqual(postgres.sql(IS_PARTITIONED), "f")
        self.complete(adopt, environment)
        self.assertEqual(postgres.sql(IS_PARTITIONED), "t")
        self.assert_web_ui(Service(self, serve, environment), "processed_events")

        self.wait_for_work(postgres, consumer)
        self.assertEqual("t", postgres.sql("""select count(*) = count(distinct event_id)
            and count(*) = max(event_id::int) from work"""), "a message was doubled or lost")
        self.assertEqual("new", postgres.sql("""insert into processed_events
            values ('old'), ('new') on conflict do nothing returning event_id"""))

    def test_another_program_is_not_packaged(self):
        with self.assertRaisesRegex(CommandFailed, "is not inboxd"):
            run(DEPLOY / "release", "--program", "/bin/true", "--output", self.folder)

    def wait_for_work(self, postgres, consumer):
        """Waits until the consumer has processed one more message. Any error has ended it."""
        count = "select count(*) from work"
        before = postgres.sql(count)
        consumer.wait_for(lambda: postgres.sql(count) != before)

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
