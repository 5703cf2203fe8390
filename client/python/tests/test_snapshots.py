"""Snapshots of the plain keys."""

import kvnode
from kvnode import Operation
from support import Case, until


class Snapshots(Case):
    def test_every_read_shows_the_instant_at_which_it_was_opened(self):
        kv, new = self.client(timeout=30), self.name + "/new"
        stored = {f"{self.name}/{n:04}": {"n": n, "text": "x" * 1500} for n in range(1001)}
        first, *_, last = stored
        kv.commit(Operation.put(key, value) for key, value in stored.items())
        entry = kv.entry(last)
        with kv.snapshot() as snapshot:
            kv.commit([Operation.delete(first), Operation.put(last, 0), Operation.put(new, 0)])
            self.assertEqual((snapshot.entry(last), snapshot.get(new, "none")), (entry, "none"))
            self.assertTrue(snapshot.get_many([last, *stored]) == [stored[last], *stored.values()])
            self.assertEqual(list(snapshot.ls(self.name)), list(stored))
            found = snapshot.find(self.name, "n == 0 or n == $n", {"n": 1000})
            self.assertEqual([each.key for each in found], [first, last])
        self.assertRaises(RuntimeError, snapshot.get, first)
        self.assertRaises(RuntimeError, snapshot.__enter__)

    def test_an_expired_snapshot_is_an_error(self):
        with self.fails(kvnode.HistoryGoneError, "KV-SNAP-001"), self.client().snapshot(ttl=1) as snapshot:
            until(lambda: snapshot.get(self.name))
