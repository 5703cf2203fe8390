"""The encoder in C against the one that checks each element."""

import collections
import enum
import math
import random
import sys
import types
import unittest
from unittest import mock

from kvnode import _values
from kvnode._values import Value

Color = enum.IntEnum("Color", "RED")
NAMES = ["a", "", "1", "user12", "true", "$bytes", "$hex", "$ref", _values.NUMBER, '{"$', '1":', "\\", "é"]
OTHER_NAMES = [1, -7, 1.5, 1e16, -1e-7, True, False, None, Color.RED, b"x", (1,), math.nan]
SCALARS = [None, True, 0, -1, 2**2001, 7**9000, 0.5, Color.RED, b"", bytearray(b"x"), memoryview(b"y"), "AA==", *NAMES]
REFUSED = [math.nan, math.inf, {1}, object()]


def any_value(rng, depth):
    kind = rng.random()
    if depth == 0 or kind < 0.3:
        return rng.choice(REFUSED if kind < 0.01 else SCALARS)
    elements = [any_value(rng, depth - 1) for _ in range(rng.randrange(3))]
    if kind < 0.5:
        return rng.choice([list, tuple])(elements)
    members = {rng.choice(OTHER_NAMES if rng.random() < 0.1 else NAMES): each for each in elements}
    return rng.choice([dict, collections.OrderedDict, types.MappingProxyType])(members)


def outcome(encode, value):
    try:
        return _values.parse(encode(value))
    except (TypeError, ValueError) as error:
        return repr(error)


class Encoding(unittest.TestCase):
    def test_both_encoders_give_the_same_value_or_the_same_error(self):
        rng, refused = random.Random(1), 0
        for _ in range(5000):
            value = any_value(rng, 3)
            expected = outcome(lambda each: _values.json.dumps(_values._checked(each, 0)), value)
            self.assertEqual(outcome(lambda each: Value(each).text(), value), expected)
            refused += isinstance(expected, str) and "Error(" in expected
        self.assertTrue(200 < refused < 2500, refused)

    def test_a_usual_document_is_not_checked_element_by_element(self):
        document = [{"user12": {"price": "$5", "photo": b"x", "line1": 1.5, "name": None}}]
        with mock.patch.object(_values, "_checked", side_effect=AssertionError):
            self.assertEqual(Value(document).decode(), document)

    def test_a_value_is_a_copy(self):
        for original in (bytearray(b"a"), [1]):
            value, before = Value(original), original.copy()
            original.clear()
            self.assertEqual(value.decode(), before)

    @unittest.skipUnless(hasattr(sys, "set_int_max_str_digits"), "this Python has no limit")
    def test_a_long_integer_is_not_decimal_even_if_the_program_allows_that(self):
        self.addCleanup(sys.set_int_max_str_digits, sys.get_int_max_str_digits())
        sys.set_int_max_str_digits(0)
        self.assertIn(_values.HEX, Value([10**70_000]).text())
