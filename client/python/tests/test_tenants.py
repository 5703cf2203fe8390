"""Pages, folders and counts, and what a collection offers as a tenant: quotas, moves and ranges in transactions."""

from concurrent.futures import ThreadPoolExecutor

import kvnode
from kvnode import Operation
from support import Case

NAMES = ["a", "b/1", "b/2", "b/x/1", "c", "d/1", "e"]


class Pages(Case):
    def setUp(self):
        self.kv, self.p = self.client(), self.name + "/"
        self.spaces = [self.kv, self.kv.collection(self.name)]
        for keys in self.spaces:
            keys.commit(Operation.put(self.p + name, {"n": number}) for number, name in enumerate(NAMES))

    def short(self, keys):
        return [key.removeprefix(self.p) for key in keys]

    def pages(self, keys, *selection, **options):
        """Returns the keys and then the folders of each page."""
        pages, token = [], None
        while token is not None or not pages:
            page = keys.page(self.p, *selection, token=token, **options)
            pages.append(self.short([*(entry.key for entry in page.entries), *page.folders]))
            token = page.next_token
        return [page for page in pages if page]

    def test_pages_follow_their_tokens_and_start_after_any_key(self):
        for keys in self.spaces:
            self.assertEqual(self.pages(keys, limit=3), [NAMES[:3], NAMES[3:6], NAMES[6:]])
            self.assertEqual(self.pages(keys, limit=2, after=self.p + "bz"), [["c", "d/1"], ["e"]])
            self.assertEqual(self.pages(keys, limit=3, after=self.p + "c", reverse=True), [NAMES[3:0:-1], ["a"]])
            self.assertEqual(self.pages(keys, "n >= $n", {"n": 4}, limit=2), [["c", "d/1"], ["e"]])
            values = [keys.page(self.p, limit=1, keys_only=each).entries[0].value for each in (False, True)]
            self.assertEqual(values, [{"n": 0}, None])
            self.assertRaises(ValueError, keys.page, limit=0)
            self.assertRaises(kvnode.RejectedError, keys.page, self.p, token="no token")

    def test_a_delimiter_returns_each_folder_once(self):
        for keys in self.spaces:
            self.assertEqual(self.pages(keys, delimiter="/"), [["a", "c", "e", "b/", "d/"]])
            self.assertEqual(self.pages(keys, delimiter="/", limit=1), [["a"], ["b/"], ["c"], ["d/"], ["e"]])
            self.assertEqual(self.pages(keys, delimiter="/", after=self.p + "b/"), [["c", "e", "d/"]])

    def test_listings_and_finds_start_after_a_key(self):
        for keys in self.spaces:
            self.assertEqual(self.short(keys.ls(self.p, after=self.p + "b/2")), NAMES[3:])
            self.assertEqual(self.short(keys.ls(self.p, after=self.p + "b/2", reverse=True)), ["b/1", "a"])
            found = keys.find(self.p, "n != 4", after=self.p + "b/2", limit=2)
            self.assertEqual(self.short(entry.key for entry in found), ["b/x/1", "d/1"])

    def test_a_count_takes_a_prefix_and_an_expression(self):
        for keys in self.spaces:
            counts = [keys.count(self.p), keys.count(self.p + "b/"), keys.count(self.p, "n > $n", {"n": 4})]
            self.assertEqual([*counts, keys.count(self.p + "none")], [7, 3, 2, 0])

    def test_all_options_combine_also_in_a_snapshot(self):
        options = {"reverse": True, "after": self.p + "e", "before": self.p + "a", "delimiter": "/"}
        with self.kv.snapshot() as snapshot:
            for keys, frozen in zip(self.spaces, [snapshot, snapshot.collection(self.name)], strict=True):
                keys.delete(self.p + "c")
                self.assertEqual(self.short(frozen.ls(self.p, "n != 5", **options)), ["c", "b/"])
                self.assertEqual(self.pages(frozen, "n != 5", limit=1, **options), [["c"], ["b/"]])
                self.assertEqual(frozen.count(self.p, "n != 5", **options), 2)
                self.assertEqual(frozen.get_many([self.p + "c", self.p + "b"], "none"), [{"n": 4}, "none"])
                self.assertRaises(kvnode.RejectedError, frozen.count, stale=True)
                self.assertEqual(self.short(keys.ls(self.p, "n != 5", **options)), ["b/"])
                newest = keys.find(self.p, "n < 4", reverse=True, limit=2, max_age=0)
                self.assertEqual(([entry.value["n"] for entry in newest], newest.age), ([3, 2], 0))
        count = self.kv.count(self.p, partial=True)
        self.assertEqual((count, count.missing_partitions), (6, set()))
        self.assertRaises(kvnode.RejectedError, self.spaces[1].count, partial=True)

    def test_documents_are_ordered_by_a_field_that_an_index_has(self):
        for keys in self.spaces:
            for name, time in [("a", 30), ("c", 4), ("e", 10)]:
                keys.put(self.p + name, {"who": "ann", "at": time})
            options = {"order_by": "at", "reverse": True}
            with self.assertRaisesRegex(kvnode.Error, "no index"):
                keys.page(self.p, 'who == "ann"', **options)
            keys.add_index("who, at", self.p)
            self.addCleanup(keys.remove_index, "who, at", self.p)
            self.assertEqual(self.pages(keys, 'who == "ann"', limit=2, **options), [["a", "e"], ["c"]])
            self.assertEqual(self.short(keys.ls(self.p, 'who == "ann"', order_by="at")), ["c", "e", "a"])

    def test_usage_has_each_folder_and_the_total(self):
        for keys in self.spaces:
            usage = keys.usage(self.p, delimiter="/")
            counts = {name.removeprefix(self.p): size.keys for name, size in usage.folders.items()}
            self.assertEqual((counts, usage.total.keys), ({"b/": 3, "d/": 1}, 7))
            self.assertEqual(keys.usage(self.p + "b/"), kvnode.Usage(usage.folders[self.p + "b/"], {}))
            self.assertGreater(usage.total.bytes, 7 * 148)

    def test_the_pages_of_a_collection_have_one_revision(self):
        items = self.spaces[1]
        first = items.page(limit=6)
        items.put(self.p + "f", 1)
        last = self.client().collection(self.name).page(token=first.next_token)
        self.assertEqual((len(last.entries), last.revision, last.next_token), (1, first.revision, None))

    def test_a_snapshot_has_pages_and_counts(self):
        with self.kv.snapshot() as snapshot:
            self.kv.delete_prefix(self.p)
            self.assertEqual(self.pages(snapshot, delimiter="/", limit=3), [["a", "c", "b/"], ["e", "d/"]])
            self.assertEqual(self.short(snapshot.ls(self.p, after=self.p + "c")), NAMES[5:])
            self.assertEqual([entry.value for entry in snapshot.find(self.p, after=self.p + "d/1")], [{"n": 6}])
            self.assertEqual((snapshot.count(self.p), self.kv.count(self.p)), (7, 0))


class Tenants(Case):
    def setUp(self):
        self.kv = self.client(timeout=30)
        self.keys, self.other = self.kv.collection(self.name), self.client(timeout=30).collection(self.name)

    def test_concurrent_puts_never_pass_a_quota_in_keys(self):
        def create(number):
            try:
                return self.keys.put(f"key/{number}", 1)
            except kvnode.UnavailableError as error:
                return error.code

        self.keys.set_key_quota(5)
        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(list(pool.map(create, range(16))).count("KV-COL-008"), 11)
        with self.fails(kvnode.UnavailableError, "KV-COL-008"):
            self.kv.transaction(lambda tx: (tx.put(self.name, 1), tx.collection(self.name).put("more", 1, ttl=600)))
        self.keys.commit([Operation.put("other", 1), Operation.delete(next(self.keys.ls()))])
        self.assertEqual((self.keys.count(), self.kv.get(self.name)), (5, None))
        self.keys.set_key_quota(None)
        self.keys.put("more", 1)

    def test_a_quota_in_bytes_is_set_and_removed(self):
        self.keys.set_byte_quota(1000)
        self.keys.put("large", "x" * 2000)
        with self.fails(kvnode.UnavailableError, "KV-COL-008"):
            self.keys.put("more", 1)
        self.keys.set_byte_quota(None)
        self.keys.put("more", 1)

    def test_a_move_keeps_values_and_ttls_and_overwrites_nothing(self):
        self.keys.commit([Operation.put("old/a", 1), Operation.put("old/b", 2, ttl=600), Operation.put("used/a", 3)])
        with self.fails(kvnode.ConflictError, "KV-CON-001"):
            self.keys.move_prefix("old/", "used/")
        self.assertRaises(kvnode.RejectedError, self.keys.move_prefix, "old/", "old/inner/")
        self.assertEqual([self.keys.move_prefix("old/", "new/") for _ in range(2)], [2, 0])
        self.assertEqual({each.key: each.value for each in self.keys.find()}, {"new/a": 1, "new/b": 2, "used/a": 3})
        self.assertGreater(self.keys.ttl("new/b"), 500)
        self.keys.put("old/c", 4)
        self.assertEqual([self.keys.move_prefix_part("old/", "new/") for _ in range(2)], [1, 0])

    def test_a_listing_and_a_count_see_the_writes_of_their_transaction(self):
        self.keys.commit(Operation.put(key, {}) for key in ("a/1", "a/2", "a/3", "b"))

        def body(tx):
            tx.delete("a/1")
            tx.put("a/2", 0)
            tx.patch("a/4", {"n": 1})
            tx.put("c", 0)
            return tx.ls("a/"), tx.ls("a/", after="a/2", limit=1), tx.ls(limit=0), tx.count("a/"), tx.count()

        self.assertEqual(self.keys.transaction(body), (["a/2", "a/3", "a/4"], ["a/3"], [], 3, 5))
        self.assertEqual(list(self.keys.ls()), ["a/2", "a/3", "a/4", "b", "c"])
        self.assertRaises(RuntimeError, self.keys.transaction(lambda tx: tx).count)

    def test_a_long_listing_is_paged_at_one_revision(self):
        names = [f"{number:04}" for number in range(1500)]
        for part in (names[:1000], names[1000:]):
            self.keys.commit(Operation.put(key, 0) for key in part)

        def body(tx):
            count = tx.count()
            self.other.delete(names[1100])
            return count, tx.ls(), tx.ls(limit=1200)

        self.assertEqual(self.keys.transaction(body), (1500, names, names[:1200]))

    def test_only_a_change_that_alters_the_result_makes_the_function_run_again(self):
        def replace_written_key():
            self.other.commit([Operation.delete("p/1"), Operation.put("p/new", 0)])

        cases = [
            (lambda tx: tx.count("p/"), lambda: self.other.put("p/3", 0), [2, 3]),
            (lambda tx: tx.count("p/"), lambda: self.other.delete("p/1"), [2, 1]),
            (lambda tx: tx.count("p/"), lambda: self.other.put("p/1", 1), [2]),
            (lambda tx: (tx.put("p/1", 1), tx.count("p/"))[1], replace_written_key, [2, 3]),
            (lambda tx: len(tx.ls("p/")), lambda: self.other.put("p/3", 0), [2, 3]),
            (lambda tx: tx.ls("p/", limit=1), lambda: self.other.put("p/0", 0), [["p/1"], ["p/0"]]),
            (lambda tx: tx.ls("p/", limit=1), lambda: self.other.put("p/3", 0), [["p/1"]]),
        ]
        for number, (read, disturb, expected) in enumerate(cases):
            self.keys.delete_prefix("p/")
            self.keys.commit([Operation.put("p/1", 0), Operation.put("p/2", 0)])
            seen = []

            def body(tx, seen=seen, read=read, disturb=disturb):
                seen.append(read(tx.collection(self.name)))
                if len(seen) == 1:
                    disturb()
                tx.put(self.name, seen[-1])

            self.kv.transaction(body)
            self.assertEqual((seen, self.kv.get(self.name)), (expected, expected[-1]), number)

    def test_concurrent_transactions_that_count_never_exceed_their_limit(self):
        def create(number):
            def body(tx):
                if has_room := tx.count("seat/") < 25:
                    tx.put(f"seat/{number}", 1)
                return has_room

            return self.keys.transaction(body)

        with ThreadPoolExecutor(16) as pool:
            self.assertEqual((sum(pool.map(create, range(40))), self.keys.count()), (25, 25))
