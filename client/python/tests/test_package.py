"""The ways to install the package, and its agreement with the repository. They need pip, flit_core and git."""

import importlib.metadata
import os
import pickle
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest import mock

import kvnode
from support import PACKAGE, Case, shared_ring, slow

ROOT = PACKAGE.parent.parent
# Nothing is downloaded, which also shows that the package has no dependencies.
OFFLINE = ["--quiet", "--no-index", "--no-build-isolation", "--no-cache-dir", "--disable-pip-version-check"]


class Package(Case):
    def setUp(self):
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder)

    def run_program(self, *args, **variables):
        done = subprocess.run(
            args, cwd=self.folder, env={**os.environ, **variables}, capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def install_and_use(self, source):
        site = self.folder / "site"
        self.run_program(sys.executable, "-m", "pip", "install", *OFFLINE, "--target", site, source)
        self.assertTrue((site / "kvnode/py.typed").exists())
        program = "import kvnode, sys; print(kvnode.__file__, kvnode.Client(sys.argv[1]).incr(sys.argv[2]))"
        args = ["-S", "-c", program, shared_ring().endpoints[0], self.name]
        self.assertEqual(self.run_program(sys.executable, *args, PYTHONPATH=site), f"{site}/kvnode/__init__.py 1\n")

    @slow
    def test_it_installs_from_a_wheel(self):
        self.run_program(sys.executable, "-m", "pip", "wheel", *OFFLINE, PACKAGE)
        self.install_and_use(f"kvnode-{kvnode.__version__}-py3-none-any.whl")

    @slow
    def test_it_installs_from_a_git_url(self):
        # A copy, so that uncommitted changes are tested too.
        shutil.copytree(PACKAGE, self.folder / "client/python")
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"]
        for step in (["init"], ["add", "client"], ["commit", "--message", "test"]):
            self.run_program(*git, *step)
        self.install_and_use(f"git+{self.folder.as_uri()}#subdirectory=client/python")

    def test_the_examples_in_the_readme_print_what_they_say(self):
        # The documents guide stores such a text, which a find matches too.
        self.client().put("user/8", '{"name": "Bob", "city": "Oslo", "age": 35}')
        programs = re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), re.DOTALL)
        self.assertEqual(len(programs), 2)
        for program in programs:
            program = re.sub(r'Client\(".*?"\)', f"Client({shared_ring().endpoints})", program)
            printed = self.run_program(sys.executable, "-c", program)
            self.assertEqual(printed.splitlines(), re.findall(r"print\(.*  # (.*)", program))

    def test_the_tests_use_a_copy_that_was_installed_from_a_wheel(self):
        self.assertIn("Tag: py3-none-any", importlib.metadata.distribution("kvnode").read_text("WHEEL"))
        self.assertNotIn(PACKAGE, Path(kvnode.__file__).resolve().parents)

    def test_the_attributes_of_a_lock_can_be_patched(self):
        with self.client().lock(self.name) as lock, mock.patch.object(lock, "token", 0):
            self.assertEqual(lock.token, 0)

    def test_generated_grpc_code_stays_importable(self):
        (self.folder / "kvnode/v1").mkdir(parents=True)
        (self.folder / "kvnode/v1/kv_pb2.py").touch()
        self.run_program(sys.executable, "-c", "import kvnode.v1.kv_pb2; kvnode.Client")

    def test_its_version_is_that_of_the_workspace(self):
        self.assertIn(f'\nversion = "{kvnode.__version__}"\n', (ROOT / "Cargo.toml").read_text())

    def test_its_error_codes_are_in_the_reference(self):
        source = "".join(path.read_text() for path in Path(kvnode.__file__).parent.rglob("*.py"))
        used, known = (
            set(re.findall(r"KV-[A-Z]+-\d+", text))
            for text in (source, (ROOT / "docs/reference/errors.md").read_text())
        )
        self.assertGreater(len(used), 20)
        self.assertEqual(used - known, set())

    def test_an_error_can_be_sent_to_another_process(self):
        error = pickle.loads(pickle.dumps(kvnode.ConflictError("KV-CON-001", "what", "why", "how", {"key": "k"})))
        self.assertEqual((str(error), error.facts), ("KV-CON-001: what\n  cause: why\n  fix: how", {"key": "k"}))
