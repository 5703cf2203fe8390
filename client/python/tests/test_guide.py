"""The Python examples of the README and the guides."""

import os
import re
import runpy
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import kvnode
from support import PACKAGE, TIMEOUT_S, Case, Proxy, command, shared_ring, until


def successes(call):
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(call, "1234")).count(True)


def functions_of(name, folder):
    page, program = (PACKAGE / "../../docs/guide" / name).read_text(), folder / "guide.py"
    program.write_text("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)))
    return SimpleNamespace(**runpy.run_path(str(program)))


class Guide(Case):
    def test_the_complete_programs_print_what_their_comments_say(self) -> None:
        endpoints = self.own_ring(1).endpoints
        for page in ("README.md", "docs/guide/clients.md"):
            programs = re.findall(r"```python\n(.*?)```", (PACKAGE / "../.." / page).read_text(), re.DOTALL)
            self.assertTrue(programs, page)
            for shown in programs:
                program = re.sub(r'Client\(".*?"\)', f"Client({endpoints})", shown)
                variables = {**os.environ, "KVNODE_PROGRAM": command()[0]}
                printed = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60, env=variables)
                self.assertEqual(printed.splitlines(), re.findall(r"print\(.*  # (.*)", shown), page)

    def test_the_examples_keep_their_invariants_under_concurrent_calls(self):
        ring = self.own_ring(1)
        guide = functions_of("transactions.md", ring.folder)
        proxy = self.closing(Proxy(ring.endpoints[0]))
        kv = self.client(proxy.endpoint)

        proxy.lose_request = b"commit_id"
        guide.deposit(kv, "r1", "account/a", 100)
        self.assertEqual(proxy.losses, 1)
        self.assertEqual(successes(lambda _: guide.deposit(kv, "r1", "account/a", 100) is None), 4)
        self.assertEqual(successes(lambda _: guide.transfer(kv, "account/a", "account/b", 30)), 3)
        self.assertEqual((kv.get("account/b"), guide.total(kv)), (90, 100))
        self.assertEqual(successes(lambda guest: guide.book(kv, guest, 2)), 2)
        self.assertEqual(kv.count("booking/"), 2)
        with kv.collection("control").lease(60) as lease:
            self.assertEqual(successes(lambda _: guide.claim(kv, 7, lease.id)), 1)

        def plan_after_a_long_pause():
            (held,) = kv.collection("control").find("planner/")
            ring.output("lease", "revoke", f"{held.lease:x}", "--yes")
            guide.publish(kv, lambda: "new")
            return "old"

        self.assertRaises((kvnode.ConflictError, kvnode.LockLostError), guide.publish, kv, plan_after_a_long_pause)
        self.assertEqual(kv.get("plan/text"), "new")

    def test_a_tenant_is_browsed_by_folder(self):
        guide, kv = functions_of("tenants.md", shared_ring().folder), self.client()
        tenant = f"tenant/{self.name}/"
        kv.commit(kvnode.Operation.put(tenant + key, 1) for key in ("file", "folder/a", "folder/b"))
        folders, entries, token = guide.browse(kv, self.name, "")
        keys = [entry.key for entry in entries]
        self.assertEqual((folders, keys, token), ([f"{tenant}folder/"], [f"{tenant}file"], None))

    def test_the_index_is_shown_as_the_example_has_it(self):
        (shown,) = re.findall(
            r"```python\n.*?(def .*?)```", (PACKAGE / "../../docs/guide/following.md").read_text(), re.DOTALL
        )
        self.assertIn(shown, (PACKAGE / "../../examples/python/index.py").read_text())


class Recipes(Case):
    def setUp(self):
        self.ring, self.kv = shared_ring(), self.client(timeout=TIMEOUT_S)
        self.recipes = functions_of("recipes.md", self.ring.folder)

    def revoke_leases(self, collection, prefix):
        """As if their owner had been paused for too long."""
        for entry in self.kv.collection(collection).find(prefix):
            self.ring.output("lease", "revoke", f"{entry.lease:x}", "--yes")

    def test_one_candidate_leads_until_it_loses_its_lock(self):
        recipes, kv, tokens, stop = self.recipes, self.kv, {}, threading.Event()
        self.assertIsNone(recipes.leader(kv))

        def lead(name):
            recipes.lead(kv, name, lambda lock: tokens.setdefault(name, lock.token) and not stop.is_set())

        with ThreadPoolExecutor() as pool:
            try:
                first = pool.submit(lead, "ann")
                until(lambda: tokens)
                (held,) = kv.collection("locks").ls("scheduler/")
                second = pool.submit(lead, "bob")
                until(lambda: len(list(kv.collection("locks").ls("scheduler/"))) == 2)
                self.assertEqual((recipes.leader(kv), list(tokens)), ("ann", ["ann"]))
                self.revoke_leases("locks", held)
                self.assertRaises(kvnode.LockLostError, first.result, TIMEOUT_S)
                until(lambda: "bob" in tokens)
                self.assertEqual((recipes.leader(kv), tokens["bob"] > tokens["ann"]), ("bob", True))
            finally:
                stop.set()
        second.result()
        self.assertIsNone(recipes.leader(kv))

    def test_a_user_waits_for_the_end_of_the_window(self):
        wait_time, kv = self.recipes.wait_time, self.kv
        self.assertEqual(successes(lambda _: wait_time(kv, "ann", 3, window=3600) == 0), 3)
        self.assertAlmostEqual(wait_time(kv, "ann", 3, window=7200), 3500, delta=100)
        self.assertEqual(wait_time(kv, "bob", 3), 0)
        kv.set_ttl("hits/ann", 0.1)
        until(lambda: wait_time(kv, "ann", 3) == 0)

    def test_the_table_names_existing_methods(self):
        page = (PACKAGE / "../../docs/guide/recipes.md").read_text()
        go = "".join(path.read_text() for path in (PACKAGE / "../go").glob("*.go"))
        rows = [line.split("|")[4:6] for line in page.splitlines() if line.startswith("| ")][1:]
        self.assertGreater(len(rows), 15)
        for python_cell, go_cell in rows:
            for name in re.findall(r"`(\w+)[(`]", python_cell):
                self.assertTrue(hasattr(kvnode.Client, name) or hasattr(kvnode.Collection, name), name)
            for name in re.findall(r"`(\w+)`", go_cell):
                self.assertRegex(go, rf"\b{name}(\(| bool)", name)
