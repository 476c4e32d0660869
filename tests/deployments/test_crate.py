"""The package for crates.io. A build of it would take minutes, so only its files are checked."""
import os
import re
import tarfile
from pathlib import Path

from support import PROGRAM, ROOT, VERSION, DeploymentTest, run

# The limit of crates.io.
MAX_BYTES = 10_000_000


class Crate(DeploymentTest):
    def test_the_package_has_every_file_that_the_compiler_reads(self):
        run("cargo", "package", "--locked", "--no-verify", "--allow-dirty",
            "--target-dir", self.folder, cwd=ROOT)
        package = self.folder / f"package/inboxd-{VERSION}.crate"
        with tarfile.open(package) as archive:
            packaged = {name.split("/", 1)[1] for name in archive.getnames()}

        needed = files_of_the_build()
        self.assertIn("migrations/0001_control_schema.sql", needed)
        self.assertEqual(needed - packaged, set())
        self.assertLess(package.stat().st_size, MAX_BYTES)


def files_of_the_build():
    """The sources, SQL files and templates of the program, as cargo lists them for make."""
    _, names = PROGRAM.with_suffix(".d").read_text().split(": ", 1)
    paths = [Path(os.path.normpath(name.replace("\\ ", " ")))
             for name in re.split(r"(?<!\\)\s+", names.strip())]
    return {str(path.relative_to(ROOT)) for path in paths if path.is_relative_to(ROOT)}
