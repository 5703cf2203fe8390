"""The Python client's side of `kvnode-benches width`; see benches/src/commands/width/programs.rs. Argument: ENDPOINTS."""

import functools
import sys

import kvnode

VALUE = "v" * 110


@functools.cache
def document(records: int) -> list[dict[str, object]]:
    return [{"id": number, "name": f"user{number}", "tags": ["a", "b"]} for number in range(records)]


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
    if operation == "Put":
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
