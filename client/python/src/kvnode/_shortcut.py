"""The cheaper ways to send an operation on one key: with a raw body, or as a part of `Kv.Combine`.

A node that offers neither gets the call's own request. The response to a shortcut has the fields of the operation's
result, even if that request has another response.
"""

import re
from urllib.parse import quote

from ._wire import Message

# The names with which a node announces them. Every node combines the operations on plain keys.
RAW_VALUES, COMBINED_ITEMS = b"raw-values", b"combined-items"

PATH = "/kvnode/v1/values/"
# Percent-encoding can turn a character into twelve, and a node accepts 64 KiB of headers.
NAME_CHARACTERS_MAX = 2048
UNRESERVED = re.compile(r"[\w./:~-]*", re.ASCII)


class Shortcut:
    """An `Operation` in its wire form, on a key of a collection or, if that is empty, on a plain key.

    Attributes:
        raw: The start of the request line and the body, for a get and for a put of bytes.
    """

    __slots__ = ("collection", "operation", "raw")

    def __init__(self, collection: str, operation: Message) -> None:
        self.collection = collection
        self.operation = operation
        self.raw: tuple[str, bytes] | None = None

    @staticmethod
    def of_get(collection: str, key: str) -> "Shortcut":
        get = {"get": {"key": key}}
        shortcut = Shortcut(collection, {"item": {"operation": get}} if collection else get)
        if _fits_url(collection, key):
            query = f"?collection={_escaped(collection)}" if collection else ""
            shortcut.raw = f"GET {PATH}{_escaped(key)}{query}", b""
        return shortcut

    def add_raw_put(self, key: str, value: bytes, parameters: Message) -> None:
        """A parameter that is None is left out. If one has a wrong type, the call's own request reports that."""
        parameters = {name: each for name, each in parameters.items() if each is not None}
        if all(type(each) is int or each == "true" for each in parameters.values()) and _fits_url(self.collection, key):
            if self.collection:
                parameters["collection"] = _escaped(self.collection)
            query = "&".join(f"{name}={each}" for name, each in parameters.items())
            self.raw = f"PUT {PATH}{_escaped(key)}?{query}", value


def _fits_url(collection: object, key: object) -> bool:
    """The route has no form for the empty key."""
    return type(key) is str and type(collection) is str and 0 < len(key) <= NAME_CHARACTERS_MAX - len(collection)


def _escaped(text: str) -> str:
    return text if UNRESERVED.fullmatch(text) else quote(text)
