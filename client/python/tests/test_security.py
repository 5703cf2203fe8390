"""TLS, client certificates and tokens, against a ring that requires them."""

import kvnode
from support import TIMEOUT_S, Case, Ring, shared_ring, take, until


class Security(Case):
    @classmethod
    def setUpClass(cls):
        cls.ring = ring = Ring()
        cls.addClassCleanup(ring.close)
        ring.output("certs", "authority")
        # The last node's address is not in the certificate.
        ring.output("certs", "node", *ring.addresses[:2])
        (ring.folder / "other").mkdir()
        ring.output("certs", "authority", "--dir", "other")
        ring.output("certs", "client", "app", "--dir", "other")
        for name in ("app", "named"):
            ring.output("certs", "client", name)
        cls.add_user("named", "--certificate", "named", "--write", "named/")
        cls.token = cls.add_user("shop", "--write", "shop/", "--monitor")
        cls.tenants = {
            name: cls.add_user(f"tenant{len(name)}", "--collection", name, "--write", "")
            for name in ("jobs", "my jobs", "Åse's; jobs")
        }
        tls = ["--ca-file", "ca.pem", "--cert-file", "node.pem", "--key-file", "node-key.pem"]
        cls.misnamed = ring.endpoints.pop()
        ring.start([*tls, "--tls", "mutual", "--users", "users.toml"], [*tls, "--token", cls.token])

    @classmethod
    def add_user(cls, name, *permissions):
        return cls.ring.output("user", "add", name, "--users", "users.toml", *permissions).strip()

    def secure(self, endpoints=None, *, ca="ca", certificate="app", **settings):
        folder = self.ring.folder
        if certificate:
            settings.update(cert_file=folder / f"{certificate}.pem", key_file=folder / f"{certificate}-key.pem")
        return self.client(endpoints or self.ring.endpoints, ca_file=folder / f"{ca}.pem", **settings)

    def test_a_token_grants_its_permissions_and_no_more(self):
        kv = self.secure(token=self.token)
        with kv.watch("shop/") as watch:
            kv.put("shop/cart", b"x" * 100_000)
            self.assertEqual(take(watch, 1), [("shop/cart", b"x" * 100_000)])
        with self.fails(kvnode.AccessDeniedError, "KV-ACC-003"):
            kv.put("prices/apple", 0)
        with self.fails(kvnode.AccessDeniedError, "KV-ACC-003"):
            kv.collection("other").watch()
        for token in (None, "kvnode_wrong"):
            with self.fails(kvnode.AccessDeniedError, "KV-ACC-002"):
                self.secure(token=token).put("shop/cart", "x" * 3_000_000)

    def test_a_user_of_a_collection_is_pointed_to_it(self):
        for name, token in self.tenants.items():
            with self.fails(kvnode.AccessDeniedError, "KV-ACC-003") as caught:
                self.secure(token=token).get("key")
            self.assertIn(f"use collection({name!r});", caught.exception.fix)

    def test_a_certificate_can_name_the_user(self):
        self.assertEqual(self.secure(certificate="named").incr("named/n"), 1)

    def test_a_token_file_is_read_again_by_calls_and_watches(self):
        old, new = (self.add_user(name, "--write", "rotated/") for name in ("old", "new"))
        path = self.ring.folder / "token"
        path.write_text(old + "\n")
        kv = self.secure(self.ring.endpoints[0], token_file=path)

        def is_accepted(token):
            try:
                return self.secure(self.ring.endpoints[0], token=token).get("rotated/", True)
            except kvnode.AccessDeniedError:
                return False

        until(lambda: is_accepted(new))
        mirrors = [kv.mirror("rotated/"), self.secure(self.ring.endpoints[0], token=old).mirror("rotated/")]
        path.write_text("")
        kv.put("rotated/key", 1)
        path.write_text(new + "\n")
        self.ring.output("user", "remove", "old", "--users", "users.toml")
        until(lambda: not is_accepted(old))
        kv.put("rotated/key", 2)
        self.assertTrue(mirrors[0].wait_for(lambda m: m == {"rotated/key": 2}, TIMEOUT_S))
        self.assertRaises(kvnode.AccessDeniedError, mirrors[1].wait_for, lambda _: False, TIMEOUT_S)

    def test_each_tls_failure_is_named_and_applies_nothing(self):
        for code, kv in [
            ("KV-TLS-003", self.secure(self.misnamed, token=self.token)),
            ("KV-TLS-005", self.secure(ca="other/ca", token=self.token)),
            ("KV-TLS-006", self.secure(shared_ring().endpoints, token=self.token)),
            ("KV-TLS-007", self.client(self.ring.endpoints)),
            ("KV-TLS-008", self.secure(certificate=None, token=self.token)),
            ("KV-TLS-008", self.secure(certificate="other/app", token=self.token)),
        ]:
            for call in (kv.get, kv.incr):
                with self.subTest(code), self.fails(kvnode.AccessDeniedError, code):
                    call("shop/untouched")
        with self.fails(kvnode.AccessDeniedError, "KV-TLS-009"):
            self.secure(ca="missing")
        self.assertEqual(self.secure([self.misnamed, *self.ring.endpoints], token=self.token).incr("shop/untouched"), 1)

    def test_a_malformed_token_or_endpoint_is_refused_without_showing_the_secret(self):
        for endpoint, token in [("node", "secret\r\nHeader: 1"), ("http://user:secret@node", None)]:
            with self.assertRaises(ValueError) as caught:
                kvnode.Client(endpoint, token=token)
            self.assertNotIn("secret", str(caught.exception))
        for endpoints in ("", [], "node:port", "ftp://node", "node/path", "a,,b"):
            self.assertRaises(ValueError, kvnode.Client, endpoints)
