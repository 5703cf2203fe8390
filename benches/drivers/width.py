"""The Python client's side of `kvnode-benches width`; see benches/src/commands/width/programs.rs. Argument: ENDPOINTS."""

import functools
import sys

import kvnode

VALUE = "v" * 110


@functools.cache
def document(records: int) -> list[dict[str, object]]:
    return [{"id": number, "name": f"user{number}", "tags": ["a", "b"]} for number in range(records)]


@functools.cache
def raw(kilobytes: int) -> bytes:
    return b"user".ljust(1000, b".") * kilobytes


def read_range_and_write(tx: kvnode.PlainTransaction, operation: str, prefix: str) -> int:
    found = len(tx.ls(prefix)) if operation == "ListAndWrite" else tx.count(prefix)
    tx.put("summary", VALUE)
    return found


def catch_up(kv: kvnode.Client, position: str, changes: int) -> int:
    events = 0
    with kv.watch_changes("changed/", position=position, whole_transactions=True) as watch:
        while events < changes:
            events += len(next(watch).events)
    return events


def call(kv: kvnode.Client, operation: str, key: str, items: int) -> int:
    keys = (f"{key}{number:06}" for number in range(items))
    if operation == "Get":
        return len(kv.get(key))
    if operation == "List":
        return sum(1 for _ in kv.find(key))
    if operation == "Page":
        return len(kv.page(key, limit=items).entries)
    if operation == "Count":
        return kv.count(key)
    if operation == "ReadMany":
        return sum(value is not None for value in kv.get_many(keys))
    if operation == "ReadEach":
        names = list(keys)
        return kv.transaction(lambda tx: sum(tx.get(name) is not None for name in names))
    if operation == "DeletePrefix":
        return kv.delete_prefix(key)
    if operation == "ListReversed":
        return sum(1 for _ in kv.find(key, reverse=True))
    if operation == "ListBetween":
        return sum(1 for _ in kv.find(key, after=f"{key}000000", before=f"{key}{items + 1:06}"))
    if operation == "Folders":
        return sum(1 for _ in kv.ls(key, delimiter="/"))
    if operation == "Usage":
        return len(kv.usage(key, delimiter="/").folders)
    if operation == "CountMatches":
        return kv.count(key, "name != null")
    if operation == "OrderBy":
        return len(kv.page(key, order_by="n", limit=items).entries)
    if operation == "Ttl":
        return items if kv.ttl(key) else 0
    if operation == "GetBytes":
        return len(kv.get(key)) // 1000
    if operation in ("ListAndWrite", "CountAndWrite"):
        return kv.transaction(lambda tx: read_range_and_write(tx, operation, key))
    if operation == "WatchWhole":
        return catch_up(kv, key, items)
    if operation == "PutBytes":
        kv.put(key, raw(items))
    elif operation == "Increment":
        names = list(keys)

        def increment(tx: kvnode.PlainTransaction) -> None:
            for name in names:
                tx.incr(name)

        kv.transaction(increment)
    elif operation == "Put":
        kv.put(key, document(items))
    elif operation == "WriteMany":
        kv.commit(kvnode.Operation.put(name, VALUE) for name in keys)
    else:
        return 0
    return items


def main() -> None:
    kv = kvnode.Client(sys.argv[1].split(","), timeout=60)
    for line in sys.stdin:
        operation, key, items = line.split()
        try:
            print(call(kv, operation, key, int(items)), flush=True)
        except kvnode.Error as error:
            print(repr(error), flush=True)


if __name__ == "__main__":
    main()
