"""Python's values as JSON text, and back.

The standard library encodes a value in C, but it accepts some that would not read back, such as a dict with the key 1.
Only a value that it refuses, or whose text may come from such a one, is checked element by element.

Invariant: a value that is accepted for writing reads back equal, except that tuples become lists.
"""

import base64
import json
import math
import re
import sys
from collections.abc import Mapping
from decimal import Decimal
from json.encoder import encode_basestring as quoted
from typing import Any

DEPTH_MAX = 128
# Python refuses to convert much larger integers to decimal text.
DECIMAL_BITS_MAX = 2000
# A node refuses longer decimal integers.
DIGITS_MAX = 1 << 16
# An object whose only member has one of these names and holds a string stands for another type.
BYTES, HEX = "$bytes", "$hex"
# A node's JSON parser takes an object that starts with this name for a number.
NUMBER = "$serde_json::private::Number"
BINARY = (bytes, bytearray, memoryview)
# A name that may have been a number, a bool or None, in the reversed text. A search needs a literal start to be fast.
CONVERTED_NAME = re.compile(r':"(?:[0-9][0-9.e+-]*|eurt|eslaf|llun)"')


class Value:
    """A checked copy of a Python value, for use in a request."""

    __slots__ = ("_text", "raw")

    def __init__(self, value: object) -> None:
        # Bytes are encoded only if they travel inside JSON.
        self.raw = bytes(value) if isinstance(value, BINARY) else None
        self._text = "" if self.raw is not None else quoted(value) if isinstance(value, str) else _encode(value)

    def text(self) -> str:
        if not self._text and self.raw is not None:
            self._text = f'{{"{BYTES}":"{base64.b64encode(self.raw).decode()}"}}'
        return self._text

    def decode(self) -> Any:
        """Returns what a read of this value would."""
        return parse(self._text) if self.raw is None else self.raw


def _encode(value: object) -> str:
    if type(value) is int and value.bit_length() <= DECIMAL_BITS_MAX:
        return repr(value)
    tags = 0

    def convert(other: object) -> object:
        nonlocal tags
        if isinstance(other, BINARY):
            tags += 1
            return {BYTES: base64.b64encode(bytes(other)).decode()}
        if isinstance(other, Mapping):
            return dict(other)
        raise TypeError

    encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=convert)
    try:
        text = encoder.encode(value)
    except (TypeError, ValueError, RecursionError):
        text = ""
    if not text or _may_have_long_integer(text):
        return encoder.encode(_checked(value, 0))
    if ("$" in text and text.count('{"$') != tags) or CONVERTED_NAME.search(text[::-1]):
        _checked(value, 0)
    return text


def _may_have_long_integer(text: str) -> bool:
    """The encoder refuses one, unless the program has lifted Python's limit."""
    return len(text) > DIGITS_MAX and not 0 < getattr(sys, "get_int_max_str_digits", int)() <= DIGITS_MAX


def _checked(value: object, depth: int) -> object:
    """Returns a value that has only JSON's types, or raises the reason why there is none."""
    if depth > DEPTH_MAX:
        raise ValueError(f"the value contains itself, or is nested deeper than {DEPTH_MAX} levels")
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, int):
        return value if value.bit_length() <= DECIMAL_BITS_MAX else {HEX: f"{value:x}"}
    if isinstance(value, float):
        if not math.isfinite(value):
            raise ValueError(f"JSON has no {value}; store None or a string instead")
        return value
    if isinstance(value, BINARY):
        return {BYTES: base64.b64encode(bytes(value)).decode()}
    if isinstance(value, (list, tuple)):
        return [_checked(element, depth + 1) for element in value]
    if isinstance(value, Mapping):
        if not all(isinstance(name, str) for name in value):
            raise TypeError("the keys of a stored dict must be strings")
        if _is_tagged(value) or next(iter(value), None) == NUMBER:
            raise ValueError(f"a dict with the key {next(iter(value))!r} would be stored as another type")
        return {name: _checked(member, depth + 1) for name, member in value.items()}
    raise TypeError(f"cannot store a {type(value).__name__}; use None, bool, int, float, str, bytes, list or dict")


def _is_tagged(members: Mapping[str, object]) -> bool:
    return len(members) == 1 and isinstance(members.get(BYTES, members.get(HEX)), str)


def _untagged(members: dict[str, Any]) -> object:
    if not _is_tagged(members):
        return members
    try:
        return base64.b64decode(members[BYTES], validate=True) if BYTES in members else int(members[HEX], 16)
    except ValueError:
        # A gRPC client can store such an object.
        return members


_PLAIN, _TAGGED = json.JSONDecoder(), json.JSONDecoder(object_hook=_untagged)
# Decimal is exempt from the limit on the digits of an integer, but slower.
_LONG = json.JSONDecoder(object_hook=_untagged, parse_int=lambda digits: int(Decimal(digits)))


def parse(text: str) -> Any:
    """Decodes JSON with values in it, or raises ValueError."""
    try:
        return (_TAGGED if "$" in text else _PLAIN).decode(text)
    except ValueError:
        return _LONG.decode(text)
