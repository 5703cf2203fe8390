"""The driver of the Python clients; see driver.rs. Arguments: Python|Asyncio|OldPython ENDPOINTS CREDENTIAL_FILE.

It cancels a blocking call with an exception from a signal handler, and an asynchronous one by cancelling its task.
"""

import asyncio
import contextlib
import inspect
import itertools
import json
import logging
import os
import signal
import struct
import sys
import time

import kvnode
import kvnode.aio
from kvnode import Operation

IS_ASYNC = sys.argv[1] == "Asyncio"
kv = (kvnode.aio.Client if IS_ASYNC else kvnode.Client)(sys.argv[2], token_file=sys.argv[3] or None)
COLLECTION = "effects"
opened = {}


class Interrupted(BaseException):
    pass


class BlockedError(Exception):
    """A counter is no number."""


async def result(call):
    return await call if inspect.isawaitable(call) else call


def move(tx, keys, values):
    for key, value, change in zip(keys, values, (-1, 1), strict=True):
        tx.put(key, value + change)


async def move_async(tx, keys):
    move(tx, keys, await tx.get_many(keys, 0))


def finish(coroutine):
    """Runs a coroutine that never suspends, and so needs no event loop."""
    with contextlib.suppress(StopIteration):
        coroutine.send(None)


async def count(space: str, form: str, key: str, wait_s: int) -> None:
    keys, runs = kv.collection(COLLECTION) if space == "Collection" else kv, itertools.count()

    def parts(tx):
        return [tx, tx.collection(COLLECTION)] if space == "Mixed" else [tx]

    async def raise_counters(tx) -> None:
        counters = [(await result(part.get_many(["other", key], 0)))[1] for part in parts(tx)]
        await result((asyncio.sleep if IS_ASYNC else time.sleep)(wait_s))
        for part, counter in zip(parts(tx), counters, strict=True):
            if not isinstance(counter, int):
                raise BlockedError
            part.put(key, counter + 1)

    async def create_keys(tx) -> None:
        run = next(runs)
        for part in parts(tx):
            part.put(f"{key}/{run}", 1)

    if form == "OneCall" and space != "Mixed":
        await result(keys.commit([Operation.get("other"), Operation.incr(key)]))
    else:
        body = raise_counters if form == "Function" else create_keys
        await result(keys.transaction(body if IS_ASYNC else lambda tx: finish(body(tx))))


async def burst(prefix: str, calls: int) -> str:
    async def add(index: int) -> str:
        try:
            await result(kv.incr(f"{prefix}/{index}"))
        except kvnode.NotAppliedError:
            return "N"
        except kvnode.OutcomeUnknownError:
            return "U"
        return "D"

    return "".join(await asyncio.gather(*map(add, range(calls)))) if IS_ASYNC else await add(0)


def interrupt(_number, frame):
    # The package cannot protect the first instruction of a `with` block's entry and exit, nor this file's code.
    if frame.f_code.co_name == "guarded" or frame.f_globals is globals():
        signal.setitimer(signal.ITIMER_REAL, 1e-4)
    else:
        raise Interrupted


async def cancel(delay_s, words):
    if IS_ASYNC:
        task = asyncio.create_task(execute(words))
        asyncio.get_running_loop().call_later(delay_s, task.cancel)
        return await task
    signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, delay_s)
        return await execute(words)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, lambda *_: None)


def fork():
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0


def from_words(words):
    word = next(words)
    match word[0], word[1:]:
        case "i", digits:
            return int(digits)
        case "d", bits:
            return struct.unpack(">d", int(bits).to_bytes(8, "big"))[0]
        case "s", text:
            return bytes.fromhex(text).decode()
        case "b", text:
            return bytes.fromhex(text)
        case "l", count:
            return [from_words(words) for _ in range(int(count))]
        case "o", count:
            return {from_words(words): from_words(words) for _ in range(int(count))}
    return json.loads(word)


def to_words(value):
    match value:
        case None | bool():
            return json.dumps(value)
        case int():
            return f"i{value}"
        case float():
            return f"d{int.from_bytes(struct.pack('>d', value), 'big')}"
        case str():
            return f"s{value.encode().hex()}"
        case bytes():
            return f"b{value.hex()}"
        case list():
            return " ".join([f"l{len(value)}", *map(to_words, value)])
    return " ".join([f"o{len(value)}", *(f"{to_words(name)} {to_words(value[name])}" for name in sorted(value))])


async def execute(words):
    match words:
        case ["put", key, *value]:
            await result(kv.put(key, from_words(iter(value))))
        case ["value", key]:
            return to_words(await result(kv.get(key)))
        case ["get", key]:
            return await result(kv.get(key, 0))
        case ["add", key]:
            await result(kv.incr(key))
        case ["burst", prefix, calls]:
            return await burst(prefix, int(calls))
        case ["transfer", *keys] if IS_ASYNC:
            await kv.transaction(lambda tx: move_async(tx, keys))
        case ["transfer", *keys]:
            kv.transaction(lambda tx: move(tx, keys, tx.get_many(keys, 0)))
        case ["commit", source, target, receipt]:
            operations = [Operation.put(receipt, 1, if_absent=True), Operation.incr(source, -1), Operation.incr(target)]
            await result(kv.commit(operations))
        case ["count", space, form, key, seconds]:
            await count(space, form, key, int(seconds))
        case ["locked", name] if IS_ASYNC:
            async with kv.lock(name, ttl=3600):
                pass
        case ["locked", name]:
            with kv.lock(name, ttl=3600):
                pass
        case ["lock", name, ttl]:
            opened["lock"] = await result(kv.lock(name, ttl=int(ttl)))
        case ["held"]:
            return "false" if opened["lock"].is_lost else "true"
        case ["watch", name]:
            opened["watch"] = await result(kv.collection(name).watch())
        case ["next"]:
            return (await result(opened["watch"].poll())).key
        case ["cancel", microseconds, *rest]:
            return await cancel(int(microseconds) / 1e6, rest)
        case ["fork"]:
            # The child answers this command, and the parent answers the child's `exit`.
            fork()
        case ["exit"]:
            kv.close()
            os._exit(0)
        case _:
            raise ValueError(f"{words} is no command")
    return ""


async def serve():
    while line := await asyncio.to_thread(sys.stdin.readline) if IS_ASYNC else sys.stdin.readline():
        try:
            answer = f"ok {await execute(line.split())}"
        except (kvnode.NotAppliedError, BlockedError) as error:
            answer = f"not-applied {error!r}"
        except (kvnode.OutcomeUnknownError, asyncio.CancelledError, Interrupted) as error:
            answer = f"unknown {error!r}"
        print(answer, flush=True)


logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
if IS_ASYNC:
    asyncio.run(serve())
else:
    # An event loop would not survive a fork.
    finish(serve())
