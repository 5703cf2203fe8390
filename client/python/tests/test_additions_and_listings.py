"""When `incr`, `ls` and `count` make a transaction run again. client/cases.json has their results."""

import asyncio
import itertools

import kvnode
from kvnode import aio
from support import Case, shared_ring


class AdditionsAndListings(Case):
    def setUp(self):
        self.kv, self.other = self.client(timeout=30), self.client(timeout=30)

    def both_kinds(self):
        return [(self.kv, self.other), (self.kv.collection(self.name), self.other.collection(self.name))]

    def runs_beside_a_writer(self, keys, other, rest):
        key, runs = f"{self.name}/sum/n", []
        keys.put(key, 0)

        def body(tx):
            tx.incr(key)
            rest(tx)
            tx.incr(key, 2)
            if not runs:
                other.incr(key, 10)
            runs.append(1)

        keys.transaction(body)
        self.assertEqual(keys.get(key), 13)
        return len(runs)

    def test_an_addition_conflicts_only_if_its_key_is_read_or_listed(self):
        prefix = f"{self.name}/sum/"
        for keys, other in self.both_kinds():
            for expected, rest in [
                (1, lambda tx: tx.put(self.name, tx.get(self.name, 0) + 1)),
                (1, lambda tx: tx.patch(f"{self.name}/order", {"paid": True})),
                (1, lambda tx: tx.count(prefix, after=f"{prefix}n")),
                (2, lambda tx: tx.get(f"{prefix}n")),
                (2, lambda tx: tx.ls(prefix)),
            ]:
                self.assertEqual(self.runs_beside_a_writer(keys, other, rest), expected)

    def test_an_addition_reads_nothing_beside_more_puts_than_fit_into_a_commit(self):
        def puts(tx):
            for n in range(1001):
                tx.put(f"{self.name}/{n}", n)
            self.assertEqual(tx.count(f"{self.name}/", before=f"{self.name}/a"), 1001)

        self.assertEqual(self.runs_beside_a_writer(self.kv, self.other, puts), 1)
        self.assertEqual(self.kv.get(f"{self.name}/1000"), 1000)

    def test_an_addition_that_fails_after_outdated_reads_runs_again(self):
        a, b, text, n = (f"{self.name}/{key}" for key in ("a", "b", "text", "n"))
        self.kv.put(text, "no number")

        def body(tx):
            if (before := tx.get(a)) is None:
                self.other.put(a, 1)
                self.other.put(b, 1)
            tx.get(text)
            tx.incr(n if before == tx.get(b) else text)

        self.kv.transaction(body)
        self.assertEqual(self.kv.get(n), 1)

    def test_a_count_of_plain_keys_is_checked_however_the_function_ends(self):
        for writes, ending in itertools.product((False, True), ("return", "raise", "patch")):
            prefix, counts = f"{self.name}/{writes}/{ending}/", []

            def body(tx, writes=writes, ending=ending, prefix=prefix, counts=counts):
                if writes:
                    tx.incr(f"{prefix}own")
                counts.append(tx.count(prefix))
                if len(counts) == 1:
                    self.other.put(f"{prefix}other", 1)
                if ending == "raise":
                    raise LookupError
                if ending == "patch":
                    tx.patch(f"{self.name}/missing", [{"op": "remove", "path": "/x"}])

            if ending == "return":
                self.kv.transaction(body)
            else:
                self.assertRaises(LookupError if ending == "raise" else kvnode.NotFoundError, self.kv.transaction, body)
            self.assertEqual(counts, [writes, writes + 1], prefix)
            self.assertEqual(self.kv.get(f"{prefix}own"), 1 if writes and ending == "return" else None, prefix)

    def test_a_listing_takes_a_filter(self):
        prefix = f"{self.name}/"

        def body(tx):
            tx.put(f"{prefix}3", {"n": 3})
            return tx.ls(prefix, "n >= $n", {"n": 2}, reverse=True), tx.count(prefix, "n < 3")

        for keys, _ in self.both_kinds():
            for n in (1, 2):
                keys.put(f"{prefix}{n}", {"n": n})
            self.assertEqual(keys.transaction(body), ([f"{prefix}3", f"{prefix}2"], 2))

    def test_tasks_that_book_under_a_lease_never_pass_their_limit(self):
        prefix = f"{self.name}/booking/"

        async def book_all():
            async with aio.Client(shared_ring().endpoints, timeout=30) as kv:
                lease = await kv.collection(self.name).lease(60)

                async def book(guest):
                    async def body(tx):
                        if await tx.count(prefix) < 3:
                            tx.put(f"{prefix}{guest}", True)
                            await tx.incr(self.name, 10)

                    await kv.transaction(body, holding=lease)

                await asyncio.gather(*map(book, range(8)))
                await lease.revoke()

        asyncio.run(book_all())
        self.assertEqual((self.kv.count(prefix), self.kv.get(self.name)), (3, 30))
