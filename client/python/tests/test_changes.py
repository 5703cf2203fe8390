"""The history of plain keys, and the watch that delivers every change."""

import time
from collections import defaultdict

import kvnode
from kvnode import Operation
from support import TIMEOUT_S, Case, Proxy, shared_ring, slow, until


def read(watch, is_enough):
    """Returns the events up to the first batch after which there are enough, and that batch."""
    events, deadline = [], time.monotonic() + TIMEOUT_S
    while True:
        batch = watch.poll(deadline - time.monotonic())
        assert batch is not None and time.monotonic() < deadline, f"only {len(events)} arrived: {events[-20:]}"
        events += batch.events
        if not batch.is_listing and is_enough(events):
            return events, batch


def take(watch, count):
    return read(watch, lambda events: len(events) >= count)[0]


def values_by_key(events):
    values = defaultdict(list)
    for event in events:
        values[event.key].append(event.value)
    return dict(values)


class Changes(Case):
    def setUp(self):
        self.kv, self.p = self.client(timeout=30), self.name + "/"

    def keep(self, **settings):
        self.kv.keep_history(self.p, **settings)
        self.addCleanup(self.kv.remove_history_rule, self.p, collections=settings.get("collections", False))

    def count_up(self, rounds, keys=20):
        for _ in range(rounds):
            self.kv.commit(Operation.incr(f"{self.p}{number}") for number in range(keys))

    def counted(self, first, last, keys=20):
        return {f"{self.p}{number}": list(range(first, last + 1)) for number in range(keys)}

    def test_without_a_rule_the_error_says_how_to_add_one(self):
        for call in (self.kv.watch_changes, lambda key: list(self.kv.history(key))):
            self.assertRaisesRegex(kvnode.RejectedError, "kvnode keep-history", call, self.p)

    def test_a_rule_is_listed_changed_and_removed(self):
        def own():
            return [each for each in self.kv.history_rules() if each.prefix == self.p]

        self.keep(retention=600, max_bytes=1 << 20)
        self.count_up(2)
        self.kv.keep_history(self.p, 1200)
        until(lambda: own()[0].changes == 40)
        (rule,) = own()
        self.assertEqual((rule.retention, rule.max_bytes, rule.partitions_missing), (1200, 1 << 20, 0))
        self.assertRaises(kvnode.RejectedError, self.kv.keep_history, self.p + "inner/")
        self.assertRaises(ValueError, self.kv.keep_history, self.p, 0)
        with self.kv.watch_changes(self.p) as watch:
            self.assertEqual([self.kv.remove_history_rule(self.p) for _ in range(2)], [True, False])
            self.assertRaises(kvnode.NotAppliedError, take, watch, 1)
        self.assertEqual(own(), [])

    def test_each_change_has_its_cause_in_the_watch_and_in_the_history(self):
        self.keep()
        key = self.p + "key"
        with self.kv.watch_changes(self.p) as watch:
            first = self.kv.put(key, None)
            self.kv.commit([Operation.put(key, b"x", ttl=600), Operation.put(self.name, 1)])
            self.kv.delete(key)
            self.kv.put(key, 3)
            self.kv.set_ttl(key, 0.1)
            events = take(watch, 6)
        expected = [("put", "write", None), ("put", "write", b"x"), ("delete", "write", None), ("put", "write", 3)]
        expected += [("put", "ttl", 3), ("delete", "expiry", None)]
        for found in (events, list(self.kv.history(key))[::-1]):
            self.assertEqual([(each.action, each.cause, each.value) for each in found], expected)
            self.assertEqual(found[0].version, first)
            self.assertEqual([(each.ttl, bool(each.transaction)) for each in found[:2]], [(None, False), (600, True)])

    @slow
    def test_a_long_history_is_paged(self):
        self.keep()
        for _ in range(1010):
            self.kv.incr(self.p)
        self.assertEqual([change.value for change in self.kv.history(self.p)], list(range(1010, 0, -1)))

    def test_the_position_of_every_batch_resumes_exactly_also_during_the_listing(self):
        self.keep()
        self.count_up(1)
        events, start, batches = [], {"with_values": True}, 0
        while sum(event.value == 4 for event in events) < 20:
            with self.kv.watch_changes(self.p, limit=3, **start) as watch:
                while not (batch := next(watch)).events:
                    if not batch.is_listing and self.kv.get(self.p + "0") == 1:
                        self.count_up(3)
            events, start, batches = events + batch.events, {"position": batch.position}, batches + 1
        self.assertEqual(values_by_key(events), self.counted(1, 4))
        self.assertEqual([event.cause for event in events].count("listing"), 20)
        self.assertGreater(batches, 15)

    @slow
    def test_a_slow_consumer_gets_full_batches_and_its_lag(self):
        self.keep()
        with self.kv.watch_changes(self.p, limit=10) as watch:
            for number in range(60):
                self.kv.put(self.p, number)
                time.sleep(0.01)
            time.sleep(2)
            self.assertEqual(next(watch).events, [])
            batches = []
            while sum(len(batch.events) for batch in batches) < 60:
                time.sleep(0.1)
                batches.append(next(watch))
            until(lambda: next(watch).lag == 0)
        self.assertEqual([event.value for batch in batches for event in batch.events], list(range(60)))
        self.assertLess(len(batches), 20)
        self.assertLessEqual(max(len(batch.events) for batch in batches), 10)
        # Most have waited in the connection. The last one may end with a later, empty response.
        self.assertGreaterEqual(min(batch.lag for batch in batches[:-1]), 1)
        self.kv.put(self.p, 60)
        with self.kv.watch_changes(self.p, position=batches[-1].position) as watch:
            self.assertEqual(take(watch, 1)[0].value, 60)

    def test_it_reconnects_by_itself_and_repeats_nothing(self):
        self.keep()
        proxy, events = self.closing(Proxy(shared_ring().endpoints[0])), []
        with self.client(proxy.endpoint).watch_changes(self.p) as watch:
            for _ in range(4):
                self.count_up(3)
                events += take(watch, 1)
                proxy.break_connections()
            self.count_up(1)
            events += take(watch, 13 * 20 - len(events))
        self.assertEqual(values_by_key(events), self.counted(1, 13))

    def test_shares_divide_the_changes_and_their_number_can_change(self):
        self.keep()
        positions = []
        for number in (1, 2):
            with self.kv.watch_changes(self.p, share=(number, 2)) as watch:
                positions.append(next(watch).position)
        self.count_up(2, keys=60)
        watches = [self.closing(self.kv.watch_changes(self.p, share=(n, 3), position=positions)) for n in (1, 2, 3)]
        parts = [[], [], []]

        def have_all():
            for part, watch in zip(parts, watches, strict=True):
                while batch := watch.poll(0):
                    part += batch.events
            return sum(map(len, parts)) >= 120

        until(have_all)
        self.assertTrue(all(parts))
        self.assertEqual(values_by_key(event for part in parts for event in part), self.counted(1, 2, keys=60))
        self.assertRaises(kvnode.RejectedError, self.kv.watch_changes, self.p, position=positions[0])

    def test_a_value_that_does_not_match_is_a_deletion(self):
        self.keep()
        with self.kv.watch_changes(self.p, "state == $state", {"state": "ready"}) as watch:
            for state in ("ready", "done"):
                self.kv.put(self.p, {"state": state})
            self.assertEqual(
                [(each.is_deleted, each.cause) for each in take(watch, 2)], [(False, "write"), (True, "filter")]
            )

    def test_it_follows_collections_that_are_listed_created_and_deleted(self):
        old, new = self.kv.collection(self.p + "old"), self.kv.collection(self.p + "new")
        old.put("a", 1)
        self.keep(collections=True)

        def described(count):
            return [(each.action, each.collection, each.key, each.value) for each in take(watch, count)]

        with self.kv.watch_changes(self.p, collections=True, with_values=True) as watch:
            listed, _ = read(watch, bool)
            self.assertEqual([(each.collection, each.key) for each in listed if each.key], [(old.name, "a")])
            new.commit([Operation.put("b", 2), Operation.put("c", 3)])
            self.assertEqual(described(2), [("put", new.name, "b", 2), ("put", new.name, "c", 3)])
            shared_ring().call("collections/delete_collection", collection=old.name)
            self.assertEqual(described(1), [("clear", old.name, "", None)])

    def test_whole_transactions_come_together_and_say_when_a_copy_is_consistent(self):
        self.keep()
        self.count_up(1)
        copy, start = {}, {"with_values": True}
        for rounds in (4, 7):
            with self.kv.watch_changes(self.p, whole_transactions=True, limit=3, **start) as watch:
                self.count_up(3)
                for batch in watch:
                    copy.update((event.key, event.value) for event in batch.events)
                    if batch.is_consistent:
                        self.assertEqual((len(copy), len(set(copy.values()))), (20, 1))
                        if rounds in copy.values():
                            break
            start = {"position": batch.position}
        with self.fails(kvnode.RejectedError, "KV-REQ-001"):
            self.kv.watch_changes(self.p, whole_transactions=True, share=(1, 2))

    def test_a_start_that_could_skip_changes_is_refused(self):
        self.keep()
        for wrong in ({"position": ""}, {"position": []}, {"position": "AA==", "with_values": True}, {"share": (0, 0)}):
            self.assertRaises(ValueError, self.kv.watch_changes, self.p, **wrong)
        self.assertRaises(kvnode.RejectedError, self.kv.watch_changes, self.p, position="AAAA")

    def test_changes_that_are_no_longer_kept_end_the_watch(self):
        self.keep()
        with self.kv.watch_changes(self.p) as watch:
            position = next(watch).position
        self.count_up(1)
        self.kv.remove_history_rule(self.p)
        self.count_up(1)
        self.kv.keep_history(self.p)
        self.count_up(1)
        # The node may still have the first round from the first watch. No change may follow the missing round.
        with self.fails(kvnode.HistoryGoneError, "KV-COL-001"):
            watch = self.closing(self.kv.watch_changes(self.p, position=position))
            events, _ = read(watch, lambda events: any(event.value > 1 for event in events))
            self.fail(f"the watch has skipped changes: {events}")
