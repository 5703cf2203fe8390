"""Credentials, against a ring that has a secret."""

import kvnode
from support import Case, Proxy, Ring, until

SECRET = ["--secret-file", "ring.secret"]


class Credential(Case):
    def setUp(self) -> None:
        self.ring = ring = Ring(1)
        self.addCleanup(ring.close)
        ring.output("secret", "new", "ring.secret")
        ring.start([*SECRET, "--replication-factor", "1"], SECRET)
        self.credential = ring.output("user", "add", "shop", "--write", "shop/", "--credential", *SECRET)

    def test_a_credential_is_all_that_a_client_needs_under_any_address(self) -> None:
        proxy = Proxy(self.ring.endpoints[0])
        self.addCleanup(proxy.close)
        kv = self.client(proxy.endpoint, token=self.credential)
        self.assertEqual(kv.incr("shop/n"), 1)
        with self.fails(kvnode.AccessDeniedError, "KV-ACC-003"):
            kv.put("prices/apple", 0)
        secret = (self.ring.folder / "ring.secret").read_text()
        for text, cause in [(self.credential[:-20], "incomplete"), (secret, "the ring's secret")]:
            with self.assertRaisesRegex(ValueError, cause) as caught:
                kvnode.Client(proxy.endpoint, token=text)
            self.assertNotIn(text[30:50], str(caught.exception))

    def test_text_around_a_credential_never_makes_it_a_plain_token(self) -> None:
        line = self.credential.strip()
        for count, quoted in enumerate([f'"{line}"', f" '{line}'\r\n"], start=1):
            self.assertEqual(self.client(self.ring.endpoints, token=quoted).incr("shop/n"), count)
        for text in [f'"{line}', f'{line}"', f"\"'{line}'\"", f"Bearer {line}", f"KVNODE_TOKEN={line}"]:
            with self.assertRaises(ValueError) as caught:
                kvnode.Client(self.ring.endpoints, token=text)
            self.assertNotIn(line[30:50], str(caught.exception))

    def test_a_file_may_have_a_byte_order_mark(self) -> None:
        path = self.ring.folder / "shop.credential"
        for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
            path.write_bytes(f"\ufeff{self.credential.strip()}\r\n".encode(encoding))
            self.assertEqual(self.client(self.ring.endpoints, token_file=path).incr(f"shop/{encoding}"), 1)

    def test_a_client_follows_its_file_through_a_rotation(self) -> None:
        ring, path = self.ring, self.ring.folder / "shop.credential"
        path.write_text(self.credential)
        kv = self.client(ring.endpoints, token_file=path)
        new = ring.output("secret", "add", *SECRET).strip()
        ring.output("secret", "credential", path, *SECRET)
        ring.output("secret", "promote", new, *SECRET)
        until(lambda: f"secret {new} in use" in ring.run("status", *SECRET).stdout)
        self.assertEqual(kv.incr("shop/n"), 1)
        with self.fails(kvnode.AccessDeniedError, "KV-TLS-005"):
            self.client(ring.endpoints, token=self.credential).incr("shop/n")
