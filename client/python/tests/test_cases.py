"""Runs client/cases.json, the table that all clients share."""

import json

import kvnode
from kvnode import Operation
from support import PACKAGE, Case


def call(target, step, key):
    """Calls the method of a key space, a transaction or `Operation`, all of which have the same names."""
    options = {name: step[name] for name in ("ttl", "keep_ttl") if name in step}
    if "if" in step:
        options.update({"absent": {"if_absent": True}}[step["if"]])
    match step["op"]:
        case "get" | "delete" as name:
            return getattr(target, name)(key, **options)
        case "set_ttl":
            return target.set_ttl(key, options.pop("ttl", None), **options)
        case "test_and_set":
            return target.cas(key, step["old"], step["value"], **options)
        case name:
            method = {"put": "put", "add": "incr", "merge_patch": "patch", "json_patch": "patch"}[name]
            return getattr(target, method)(key, step["value"], **options)


class Cases(Case):
    def test_every_case_holds_for_plain_keys_and_in_a_collection(self):
        self.kv = self.client()
        cases = json.loads((PACKAGE.parent / "cases.json").read_text())["cases"]
        self.assertGreater(len(cases), 10)
        for number, case in enumerate(cases):
            for collection in ("", f"{self.name}.{number}"):
                self.collection, self.prefix = collection, f"{self.name}/{number}/{bool(collection)}/"
                with self.subTest(case["name"], collection=self.collection):
                    self.run_case(case)

    def locate(self, plain, key):
        """Returns the part of a client or a transaction that has a key of the table, and the key's name there."""
        is_plain = not self.collection or key.startswith("plain/")
        return plain if is_plain else plain.collection(self.collection), self.prefix + key

    def run_case(self, case):
        for name, value in case.get("before", {}).items():
            keys, key = self.locate(self.kv, name)
            keys.put(key, value)
        for step in case["steps"]:
            if "error" in step:
                with self.fails(kvnode.NotAppliedError, step["error"]):
                    self.run_step(step)
            else:
                self.run_step(step)
        for name, value in case["after"].items():
            keys, key = self.locate(self.kv, name)
            self.assertEqual(keys.get(key, "missing"), "missing" if value is None else value, name)
            if value is not None:
                self.assertEqual(keys.ttl(key) is not None, name in case.get("expiring", ()), name)

    def check(self, step, result):
        if "result" in step:
            self.assertEqual(result, step["result"], step)

    def run_step(self, step):
        if "op" in step:
            keys, key = self.locate(self.kv, step["key"])
            self.check(step, call(keys, step, key))
            return
        steps = step.get("transaction") or step["commit"]
        # A list of operations has only one kind of keys in Python.
        if "transaction" in step or (self.collection and any(each["key"].startswith("plain/") for each in steps)):
            self.kv.transaction(lambda tx: [self.run_in_function(tx, each) for each in steps])
            return
        keys, _ = self.locate(self.kv, "")
        results = keys.commit([call(Operation, each, self.prefix + each["key"]) for each in steps])
        for each, result in zip(steps, results, strict=True):
            self.check(each, result)

    def run_in_function(self, tx, step):
        part, key = self.locate(tx, step["key"])
        if step["op"] == "get":
            self.check(step, part.get(key))
        elif step["op"] == "incr":
            part.incr(key, step["value"])
        elif step["op"] in ("ls", "count"):
            options = {name: key + step[name] for name in ("after", "before") if name in step}
            options |= {name: step[name] for name in ("reverse", "limit") if name in step}
            found = getattr(part, step["op"])(key, **options)
            self.check(step, [name.removeprefix(key) for name in found] if step["op"] == "ls" else found)
        elif step["op"] in ("put", "delete", "merge_patch", "json_patch") and "if" not in step:
            call(part, step, key)
        else:
            # A function has no method for it, so it takes the way of a patch.
            part._inner._update(call(Operation, step, key))
            if step["op"] == "add" and "result" in step:
                self.check(step, part.get(key))
