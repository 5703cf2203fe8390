"""The Python examples of the README and the guides."""

import re
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from support import PACKAGE, Case, Proxy


def successes(call):
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(call, "1234")).count(True)


class Guide(Case):
    def test_the_complete_programs_print_what_their_comments_say(self) -> None:
        endpoints = self.own_ring(1).endpoints
        for page in ("README.md", "docs/guide/clients.md"):
            programs = re.findall(r"```python\n(.*?)```", (PACKAGE / "../.." / page).read_text(), re.DOTALL)
            self.assertTrue(programs, page)
            for shown in programs:
                program = re.sub(r'Client\(".*?"\)', f"Client({endpoints})", shown)
                printed = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60)
                self.assertEqual(printed.splitlines(), re.findall(r"print\(.*  # (.*)", shown), page)

    def test_the_examples_keep_their_invariants_under_concurrent_calls(self):
        ring = self.own_ring(1)
        page, program = (PACKAGE / "../../docs/guide/transactions.md").read_text(), ring.folder / "guide.py"
        program.write_text("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)))
        guide = SimpleNamespace(**runpy.run_path(str(program)))
        proxy = self.closing(Proxy(ring.endpoints[0]))
        kv = self.client(proxy.endpoint)

        proxy.lose_request = b"commit_id"
        guide.deposit(kv, "r1", "account/a", 100)
        self.assertEqual(proxy.losses, 1)
        self.assertEqual(successes(lambda _: guide.deposit(kv, "r1", "account/a", 100) is None), 4)
        self.assertEqual(successes(lambda _: guide.transfer(kv, "account/a", "account/b", 30)), 3)
        self.assertEqual((kv.get("account/b"), guide.total(kv)), (90, 100))
        self.assertEqual(successes(lambda user: guide.register(kv, user, "ann")), 1)
        self.assertEqual(successes(lambda guest: guide.book(kv, guest, 2)), 2)
        self.assertEqual([len(list(kv.ls(prefix))) for prefix in ("user/", "booking/")], [1, 2])
        self.assertEqual((guide.publish(kv, 8, "new"), guide.publish(kv, 7, "old")), (True, False))
        self.assertEqual(kv.get("plan/text"), "new")
