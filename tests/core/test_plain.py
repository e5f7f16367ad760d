# SPDX-License-Identifier: Apache-2.0
"""Converting arbitrary values to bounded, JSON-compatible data without raising."""

from __future__ import annotations

import datetime
import decimal
import enum
import fractions
import ipaddress
import json
import math
import sys
import uuid
from collections import OrderedDict, UserDict, deque
from collections.abc import Iterator, Mapping
from itertools import count
from pathlib import PurePosixPath
from traceback import StackSummary, extract_stack, walk_tb
from types import MappingProxyType
from typing import Any, Never

import numpy
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph import Error, Ok
from heliograph._plain import NARROW, WIDE, Limits, pairs, plain, rendered, text_of
from heliograph._util.scalars import digits, number_of, single, unwrapped


class Color(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


class Ordinary:
    def __repr__(self) -> str:
        return "Ordinary()"


def power_of_ten(exponent: int) -> int:
    """Return a power of ten, which `str` rejects beyond about 4,300 digits."""
    return int(10**exponent)


def as_json(value: object) -> Any:
    """Round-trip a value through a strict JSON parser."""
    text = json.dumps(value, ensure_ascii=False, allow_nan=False)
    return json.loads(text.encode("utf-8"), parse_constant=reject_constant)


def reject_constant(word: str) -> Never:
    raise AssertionError(word)


def raised(error: Exception) -> StackSummary:
    try:
        raise error
    except Exception as caught:  # noqa: BLE001 - the caller chooses the class
        return StackSummary.extract(walk_tb(caught.__traceback__))


class TestConversion:
    @pytest.mark.parametrize(
        ("value", "expected"),
        [
            (None, None),
            (True, True),
            (0, 0),
            (-7, -7),
            (2**64 - 1, 2**64 - 1),
            (2**64, str(2**64)),
            (-(2**1024) + 1, str(-(2**1024) + 1)),
            (2**1024, "<int of 1025 bits>"),
            (1 << 10**6, "<int of 1000001 bits>"),
            (1.5, 1.5),
            (-0.0, -0.0),
            (math.inf, "Infinity"),
            (-math.inf, "-Infinity"),
            (math.nan, "NaN"),
            (fractions.Fraction(1, 4), 0.25),
            (1 + 2j, "(1+2j)"),
            ("text", "text"),
            ("\ud800", "\\ud800"),
            ("ä\udcff", "ä\\udcff"),
            (b"\x00\xff", "00ff"),
            (bytearray(b"ab"), "6162"),
            (memoryview(b"ab"), "6162"),
            (Color.RED, "red"),
            (Level.HIGH, 3),
            ([1, (2, 3)], [1, [2, 3]]),
            (deque([1]), [1]),
            (range(3), [0, 1, 2]),
            (frozenset({1}), [1]),
            (frozenset("flow"), ["f", "l", "o", "w"]),
            ({"b": 1, "a": 2}.keys(), ["b", "a"]),
            ({"k": {1: 2}}, {"k": {"1": 2}}),
            (MappingProxyType({"k": 1}), {"k": 1}),
            (OrderedDict(k=1), {"k": 1}),
            (UserDict(k=1), {"k": 1}),
            ({None: 1, 2.5: 2, (1, 2): 3, b"a": 4}, {"null": 1, "2.5": 2, "[1, 2]": 3, "61": 4}),
            (Ok(7), {"ok": 7}),
            (Error("timeout"), {"error": "timeout"}),
            (
                Error(ValueError("x")),
                {"error": {"type": "ValueError", "message": "x"}},
            ),
            (KeyError("k"), {"type": "KeyError", "message": "'k'"}),
            (
                json.JSONDecodeError("bad", "doc", 0),
                {
                    "type": "json.decoder.JSONDecodeError",
                    "message": "bad: line 1 column 1 (char 0)",
                },
            ),
            (
                ExceptionGroup("two", [ValueError("a"), OSError("b")]),
                {
                    "type": "ExceptionGroup",
                    "message": "two (2 sub-exceptions)",
                    "exceptions": [
                        {"type": "ValueError", "message": "a"},
                        {"type": "OSError", "message": "b"},
                    ],
                },
            ),
            (datetime.date(2026, 1, 2), "2026-01-02"),
            (datetime.timedelta(seconds=1), "0:00:01"),
            (decimal.Decimal("1.10"), "1.10"),
            (PurePosixPath("/etc"), "/etc"),
            (uuid.UUID(int=1), "00000000-0000-0000-0000-000000000001"),
            (ipaddress.ip_address("::1"), "::1"),
            (Ordinary(), "Ordinary()"),
            (int, "<class 'int'>"),
        ],
        ids=count(),  # pytest can't name all of these either
    )
    def test_value_is_converted_as_documented(self, value: object, expected: object) -> None:
        converted = plain(value)
        assert converted == expected
        assert type(converted) is type(expected)
        assert as_json(converted) == expected

    def test_stack_trace_keeps_its_innermost_frames(self) -> None:
        frames = plain(raised(ValueError("x")))
        assert isinstance(frames, list)
        (frame,) = frames
        assert isinstance(frame, str)
        assert frame.startswith(__file__)
        assert frame.endswith(" in raised")
        deep = StackSummary.from_list([extract_stack()[-1]] * 40)
        assert len(plain(deep)) == 16  # type: ignore[arg-type]  # it is a list

    def test_iterator_is_not_consumed(self) -> None:
        numbers = iter([1, 2])
        assert str(plain(numbers)).startswith("<list_iterator object")
        assert list(numbers) == [1, 2]


class TestBounds:
    def test_truncated_string_shows_its_length(self) -> None:
        assert plain("x" * 50, Limits(text=10)) == "x" * 10 + "… (50 characters)"
        assert plain(b"\x01" * 50, Limits(text=10)) == "01" * 5 + "… (50 bytes)"

    def test_truncated_container_shows_the_number_of_omitted_items(self) -> None:
        assert plain(list(range(5)), Limits(items=2)) == [0, 1, "… 3 more"]
        assert plain({n: n for n in range(5)}, Limits(items=2)) == {"0": 0, "1": 1, "…": "3 more"}

    def test_container_beyond_max_depth_becomes_its_class_name(self) -> None:
        assert plain({"a": [{"b": ()}]}, Limits(depth=2)) == {"a": ["<dict>"]}

    def test_circular_reference_is_marked_but_a_repeated_one_is_not(self) -> None:
        cycle: dict[str, Any] = {"twice": [[1]] * 2}
        cycle["self"] = cycle
        assert plain(cycle) == {"twice": [[1], [1]], "self": "<cycle>"}

    def test_circular_error_result_is_marked(self) -> None:
        result: Error[Any] = Error([])
        result.reason.append(result)
        assert plain(result) == {"error": ["<cycle>"]}

    def test_values_beyond_the_node_limit_are_omitted(self) -> None:
        value = [[1, 2], {"a": 1, "b": 2}, [3]]
        assert plain(value, Limits(nodes=6)) == [[1, 2], {"a": 1, "…": "1 more"}, "… 1 more"]
        assert plain(value, Limits(nodes=5)) == [[1, 2], "<dict>", "… 1 more"]
        assert plain(value, Limits(nodes=4)) == [[1, 2], "… 2 more"]
        assert plain([1, 2, [3]], Limits(nodes=4)) == [1, 2, "<list>"]

    @pytest.mark.parametrize("limits", [WIDE, NARROW])
    def test_exponentially_large_value_is_bounded(self, limits: Limits) -> None:
        value: Any = ["x" * 10**6] * 1000
        for _ in range(50):
            value = [value] * 1000
        assert len(json.dumps(plain(value, limits))) < 1.2 * limits.nodes * limits.text


class Hostile:
    """Raises from every method."""

    def __repr__(self) -> str:
        raise RuntimeError("repr")

    def __len__(self) -> int:
        raise RuntimeError("len")

    def __iter__(self) -> Iterator[Any]:
        raise RuntimeError("iter")

    def __getattr__(self, name: str) -> Any:
        raise RuntimeError(name)


class HostileMapping(Hostile, Mapping[str, Any]):
    def __getitem__(self, key: str) -> Any:
        raise RuntimeError(key)


class LyingMapping(dict[str, Any]):
    def __len__(self) -> int:
        return -5  # noqa: PLE0303 - the lie

    def items(self) -> Any:
        return [1, 2, 3]


class HostileError(Exception):
    def __str__(self) -> str:
        raise RuntimeError("str")


class HostileMeta(type):
    def __getattribute__(cls, name: str) -> Any:
        raise RuntimeError(name)


class OfHostileClass(metaclass=HostileMeta):
    def __repr__(self) -> str:
        raise RuntimeError("repr")


class Impostor:
    """Claims to be of another class."""

    def __init__(self, claimed: type) -> None:
        self.claimed = claimed

    @property  # type: ignore[misc]  # overrides a writable attribute
    def __class__(self) -> Any:
        return self.claimed


class UnknownClass:
    @property  # type: ignore[misc]  # overrides a writable attribute
    def __class__(self) -> Any:
        raise RuntimeError("class")


class Endless(Mapping[int, int]):
    """An infinite mapping that reports a finite length."""

    def __getitem__(self, key: int) -> int:
        return key

    def __iter__(self) -> Iterator[int]:
        number = 0
        while True:
            yield number
            number += 1

    def __len__(self) -> int:
        return 10**9


class LoudText(str):
    __slots__ = ()

    def __str__(self) -> Never:
        raise RuntimeError("str")

    def __len__(self) -> Never:
        raise RuntimeError("len")

    def encode(self, *args: object) -> Never:
        raise RuntimeError("encode")


class LoudNumber(int):
    def __repr__(self) -> str:
        raise RuntimeError("repr")


class LoudKey:
    def __hash__(self) -> int:
        return 1

    def __repr__(self) -> str:
        raise RuntimeError("repr")


class TestNothingIsRaised:
    @pytest.mark.parametrize(
        ("value", "expected"),
        [
            (Hostile(), "<Hostile>"),
            (HostileMapping(), "<HostileMapping>"),
            (LyingMapping(), "<LyingMapping>"),
            (HostileError(), {"type": f"{__name__}.HostileError", "message": None}),
            (OfHostileClass(), "<OfHostileClass>"),
            (UnknownClass(), "<UnknownClass>"),
            (LoudText("x"), "x"),
            (LoudNumber(7), 7),
            ({LoudKey(): 1}, {"<LoudKey>": 1}),
            ({LoudText("k"): 1}, {"k": 1}),
            (datetime.datetime(1, 1, 1, tzinfo=datetime.UTC), "0001-01-01 00:00:00+00:00"),
        ],
        ids=count(),
    )
    def test_objects_whose_methods_raise_are_converted(
        self, value: object, expected: object
    ) -> None:
        assert as_json(plain(value)) == expected
        assert as_json(plain([value])) == [expected]

    @pytest.mark.parametrize(
        "claimed", [str, int, bool, float, bytes, dict, list, Ok, Error, ValueError, enum.Enum]
    )
    def test_objects_with_a_false_class_are_converted(self, claimed: type) -> None:
        as_json(plain(Impostor(claimed)))
        as_json(pairs(Impostor(claimed)))

    def test_infinite_mapping_is_truncated(self) -> None:
        converted = as_json(plain(Endless()))
        assert len(converted) == WIDE.items + 1
        assert converted["…"] == f"{10**9 - WIDE.items} more"

    @pytest.mark.usefixtures("disable_gc")
    def test_conversion_succeeds_with_a_full_stack(self) -> None:
        def deeper(value: object) -> object:
            try:
                return deeper(value)
            except RecursionError:
                return plain(value)

        assert as_json(deeper({"a": [1]})) is not None

    @pytest.mark.slow
    @given(
        st.recursive(
            st.none()
            | st.booleans()
            | st.integers()
            | st.integers(4_000, 6_000).map(power_of_ten)
            | st.floats()
            | st.complex_numbers()
            | st.decimals()
            | st.fractions()
            | st.text(st.characters())
            | st.text(st.characters(categories=["Cs", "Cc", "Ll"]))
            | st.binary()
            | st.datetimes()
            | st.uuids()
            | st.builds(ValueError, st.text())
            | st.builds(Hostile)
            | st.builds(HostileMapping)
            | st.builds(Impostor, st.sampled_from([str, dict, int])),
            lambda inner: (
                st.lists(inner)
                | st.lists(inner).map(tuple)
                | st.dictionaries(st.text() | st.integers() | st.floats() | st.binary(), inner)
                | st.builds(Ok, inner)
                | st.builds(Error, inner)
            ),
        )
    )
    def test_any_value_becomes_valid_json(self, value: object) -> None:
        for limits in (WIDE, NARROW, Limits(1, 1, 1, 1)):
            as_json(plain(value, limits))
            as_json(pairs(value, limits))
            as_json(pairs({"k": value}, limits, frozenset({"x"})))
            text = rendered(plain(value, limits))
            assert text.isprintable()


class TestPairs:
    def test_keys_in_without_are_omitted(self) -> None:
        metadata = {"card": "4111", "count": 1}
        assert pairs(metadata, without=frozenset({"card"})) == {"count": 1}
        assert metadata == {"card": "4111", "count": 1}

    def test_non_mapping_is_stored_under_an_ellipsis(self) -> None:
        assert pairs([1, 2]) == {"…": [1, 2]}
        assert pairs(HostileMapping()) == {"…": "<HostileMapping>"}

    def test_circular_mapping_is_marked(self) -> None:
        metadata: dict[str, Any] = {"n": 1}
        metadata["self"] = metadata
        assert pairs(metadata) == {"n": 1, "self": {"n": 1, "self": "<cycle>"}}


class TestRendering:
    @pytest.mark.parametrize(
        ("value", "expected"),
        [
            ("bare", "bare"),
            ("a.b/c:d-e", "a.b/c:d-e"),
            ("größe", "größe"),
            ("", '""'),
            ("two words", '"two words"'),
            ('a"b', '"a\\"b"'),
            ("a=b", '"a=b"'),
            ("12", '"12"'),
            ("-x", '"-x"'),
            ("true", '"true"'),
            ("null", '"null"'),
            ("{}", '"{}"'),
            ("line\nbreak", '"line\\nbreak"'),
            ("\x1b[2J", '"\\u001b[2J"'),
            ("\x7f\x9b", '"\\u007f\\u009b"'),
            ("\u202eabc", '"\\u202eabc"'),
            ("\U000e0001", '"\\U000e0001"'),
            (12, "12"),
            (1.5, "1.5"),
            (True, "true"),
            (None, "null"),
            ([1, "a b"], '[1,"a b"]'),
            ({"k": 1}, '{"k":1}'),
        ],
    )
    def test_rendered_value_is_unambiguous(self, value: Any, expected: str) -> None:
        assert rendered(value) == expected


def test_largest_stringified_int_is_within_pythons_digit_limit() -> None:
    assert len(str(2**1024)) < sys.int_info.str_digits_check_threshold


class TestScalars:
    @pytest.mark.parametrize(
        ("value", "expected"),
        [
            (True, None),
            ("3", None),
            (3, 3),
            (0.5, 0.5),
            (fractions.Fraction(1, 4), 0.25),
            (decimal.Decimal("3.0"), 3),
            (decimal.Decimal("2.5"), 2.5),
            (decimal.Decimal("1E+999999"), math.inf),
        ],
    )
    def test_number_of_returns_the_nearest_int_or_float(self, value, expected):
        assert number_of(value) == expected
        assert type(number_of(value)) is type(expected)

    def test_text_of_returns_the_conventional_notation(self):
        assert text_of(PurePosixPath("/a b")) == "/a b"
        assert text_of(Ordinary()) is None

    def test_enum_members_and_numpy_scalars_are_unwrapped(self):
        assert unwrapped(Color.RED) == "red"
        assert type(unwrapped(numpy.int32(3))) is int
        assert plain([numpy.bool_(True), numpy.float32(0.5)]) == [True, 0.5]
        assert plain(numpy.longdouble(0.5)) == 0.5
        several = numpy.array([1, 2])
        assert unwrapped(several) is several

    def test_decimal_measurement_becomes_a_number(self):
        price = {"price": decimal.Decimal("1.50"), "whole": decimal.Decimal(3)}
        assert pairs(price) == {"price": "1.50", "whole": "3"}
        assert pairs(price, measuring=True) == {"price": 1.5, "whole": 3}

    def test_numpy_array_becomes_a_list(self):
        assert plain(numpy.eye(2)) == [[1.0, 0.0], [0.0, 1.0]]
        assert plain(numpy.zeros(1000))[-1] == "… 936 more"
        assert plain(numpy.array(["a", "b"])) == ["a", "b"]

    @pytest.mark.parametrize("resolution", ["s", "ns"])
    def test_numpy_times_become_strings_at_any_resolution(self, resolution):
        assert plain(numpy.datetime64("2026-01-02T03:04:05", resolution)).startswith("2026-01-02T")
        assert number_of(unwrapped(numpy.timedelta64(5, resolution))) is None


@pytest.mark.parametrize(
    ("value", "shortest"),
    [(234.6999969482422, 234.7), (-103.21731567382812, -103.21731567382812)],  # nine digits
)
def test_single_returns_the_shortest_equivalent_decimal(value: float, shortest: float) -> None:
    assert single(value) == shortest


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (2147483648.0, "2147483648"),
        (100000008, "100000008"),
        (234.6999969482422, "234.7"),
        (3.4028234663852886e38, "3.4028235e+38"),
    ],
)
def test_digits_keeps_whole_numbers_exact_and_hides_float32_noise(value: float, text: str) -> None:
    assert digits(value) == text
