"""The Python examples of docs/guide/transactions.md."""

import re
import runpy
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import kvnode
from support import PACKAGE, Case, Proxy


def successes(call):
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(call, "1234")).count(True)


class Guide(Case):
    def test_the_examples_keep_their_invariants_under_concurrent_calls(self):
        ring = self.own_ring(1)
        page, program = (PACKAGE / "../../docs/guide/transactions.md").read_text(), ring.folder / "guide.py"
        program.write_text("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)))
        guide = SimpleNamespace(**runpy.run_path(str(program)))
        proxy = self.closing(Proxy(ring.endpoints[0]))
        kv = self.client(proxy.endpoint)

        proxy.lose_request = b"commit_id"
        self.assertRaises(kvnode.OutcomeUnknownError, guide.deposit, kv, "r1", "account/a", 100)
        self.assertEqual(successes(lambda _: guide.deposit(kv, "r1", "account/a", 100) is None), 4)
        self.assertEqual(successes(lambda _: guide.transfer(kv, "account/a", "account/b", 30)), 3)
        self.assertEqual((kv.get("account/b"), guide.total(kv)), (90, 100))
        self.assertEqual(successes(lambda user: guide.register(kv, user, "ann")), 1)
        self.assertEqual(successes(lambda guest: guide.book(kv, guest, 2)), 2)
        self.assertEqual([len(list(kv.ls(prefix))) for prefix in ("user/", "booking/")], [1, 2])
        self.assertEqual((guide.publish(kv, 8, "new"), guide.publish(kv, 7, "old")), (True, False))
        self.assertEqual(kv.get("plan/text"), "new")
