# SPDX-License-Identifier: Apache-2.0
"""Validators for the value types specific to the gateway file, such as `30 s` and `2 GB`."""

from __future__ import annotations

import math
import re
import time
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Any, Final, Self

from heliograph._util.files.problems import FileProblems, Where
from heliograph._util.files.scalar_shapes import (
    INVALID,
    Flag,
    Integer,
    Number,
    ScalarValue,
    Shape,
    Text,
    ValidatedValue,
    report_mismatch,
)
from heliograph._util.files.yaml_tree import Node, Scalar
from heliograph.catalog._units import conversion
from heliograph.modboss._transports import redact_password, serial_url

_DURATION_PATTERN: Final = r"([0-9]+(?:\.[0-9]+)?) ?(ms|s|min|h|d)"
_BYTES_PER_UNIT: Final = {"MB": 10**6, "GB": 10**9, "TB": 10**12}
_SIZE_PATTERN: Final = r"([0-9]+(?:\.[0-9]+)?) ?(MB|GB|TB)"


@dataclass(slots=True, repr=False, eq=False)
class VerbatimText(ScalarValue):
    """A scalar kept exactly as written, since YAML would otherwise turn 0412 into 412."""

    def check(self, node: Node, where: Where, faults: FileProblems) -> ValidatedValue:
        validated = ScalarValue.check(self, node, where, faults)
        if isinstance(validated.value, bool):  # normalize the spelling
            return ValidatedValue(str(validated.value).lower(), where)
        if isinstance(node, Scalar) and validated.value is not None:
            return ValidatedValue(node.text, where)
        return validated


@dataclass(slots=True, repr=False, eq=False)
class Duration(Shape):
    """A duration, as a number of seconds or with a unit. Its value and bounds are in seconds.

    Attributes:
        above: The exclusive lower bound. Without one, the minimum is 0.
        below: The exclusive upper bound.
        maximum: The inclusive upper bound.
    """

    above: float | None = None
    below: float | None = None
    maximum: float | None = None

    def check(self, node: Node, where: Where, faults: FileProblems) -> ValidatedValue:
        seconds = _parse_seconds(node)
        if seconds is not None and self._contains(seconds):
            return ValidatedValue(seconds, where)
        fix = "write a number of seconds, or add ms, s, min, h or d, as in 500 ms"
        return report_mismatch(node, where, faults, self.describe(), fix)

    def _contains(self, seconds: float) -> bool:
        return (
            0 <= seconds < math.inf
            and (self.above is None or seconds > self.above)
            and (self.below is None or seconds < self.below)
            and (self.maximum is None or seconds <= self.maximum)
        )

    def schema(self) -> dict[str, Any]:
        number = Number(self.above, self.below).schema()
        if self.above is None:
            number["minimum"] = 0
        if self.maximum is not None:
            number["maximum"] = self.maximum
        return {"anyOf": [number, {"type": "string", "pattern": f"^{_DURATION_PATTERN}$"}]}

    def describe(self) -> str:
        text = "a duration from 0 s" if self.above is None else f"a duration above {self.above:g} s"
        if self.below is not None:
            text += f" and below {self.below:g} s"
        if self.maximum is not None:
            text += f" to {self.maximum:g} s"
        return text


def _parse_seconds(node: Node) -> float | None:
    """Return a duration in seconds, or None if the node is not a duration."""
    if not isinstance(node, Scalar) or isinstance(node.value, bool):
        return None
    if isinstance(node.value, int | float):
        return node.value
    match = re.fullmatch(_DURATION_PATTERN, node.text)
    if match is None:
        return None
    factor = conversion(match[2], "s")
    assert factor is not None  # the pattern only matches units of time
    return float(match[1]) * factor.numerator / factor.denominator


@dataclass(slots=True, repr=False, eq=False)
class Size(Integer):
    """A size, as a number of bytes or with a unit."""

    def check(self, node: Node, where: Where, faults: FileProblems) -> ValidatedValue:
        if isinstance(node, Scalar) and (match := re.fullmatch(_SIZE_PATTERN, node.text)):
            size = round(float(match[1]) * _BYTES_PER_UNIT[match[2]])
            node = Scalar(size, node.text, node.line, node.column)
        return Integer.check(self, node, where, faults)

    def schema(self) -> dict[str, Any]:
        pattern = f"^{_SIZE_PATTERN}$"
        return {"anyOf": [Integer.schema(self), {"type": "string", "pattern": pattern}]}

    def describe(self) -> str:
        return f"bytes, at least {self.minimum // 10**6} MB"


@dataclass(slots=True, repr=False, eq=False)
class Url(Text):
    """A device URL. Errors mask its password, and suggest a URL for a bare serial port."""

    def check(self, node: Node, where: Where, faults: FileProblems) -> ValidatedValue:
        text = node.text.strip() if isinstance(node, Scalar) else ""
        redacted = redact_password(text)
        if redacted != text and self.pattern and not re.fullmatch(self.pattern, text):
            fix = "start it with a scheme such as tls://, and write a space as %20"
            faults.add(f"{redacted!r} is not {self.name}", where, fix)
            return INVALID
        line = serial_url(text)
        suggestion = f"{line}?baudrate=9600" if line and "?" not in line else self.example
        return Text(self.name, self.pattern, suggestion).check(node, where, faults)


@dataclass(slots=True, repr=False, eq=False)
class Broker(Text):
    """A broker URL. Error messages never reveal a password that it contains."""

    def check(self, node: Node, where: Where, faults: FileProblems) -> ValidatedValue:
        if isinstance(node, Scalar) and "@" in node.text:
            fix = "set `user`, and put the password in the file that `password_file` points to"
            faults.add("the broker URL must not contain a user or a password", where, fix)
            return INVALID
        return Text.check(self, node, where, faults)


@dataclass(slots=True, repr=False, eq=False)
class Counter(Shape):
    """A counter's maximum increase per hour, or a boolean that only marks it as a counter."""

    def check(self, node: Node, where: Where, faults: FileProblems) -> ValidatedValue:
        value = node.value if isinstance(node, Scalar) else None
        if isinstance(value, bool) or (isinstance(value, int | float) and 0 < value < math.inf):
            return ValidatedValue(value, where)
        return report_mismatch(node, where, faults, self.describe(), f"use {self.describe()}")

    def schema(self) -> dict[str, Any]:
        return {"anyOf": [Flag().schema(), Number(above=0).schema()]}

    def describe(self) -> str:
        return "a number above 0, or true"


@dataclass(slots=True, repr=False, eq=False)
class Network(Shape):
    """An IP network, or a single address."""

    def check(self, node: Node, where: Where, faults: FileProblems) -> ValidatedValue:
        text = node.text if isinstance(node, Scalar) else ""
        try:
            return ValidatedValue(ip_network(text), where, text)
        except ValueError:
            fix = "use a value like 192.168.1.0/24"
            return report_mismatch(node, where, faults, "a network", fix)

    def schema(self) -> dict[str, Any]:
        return {"type": "string"}

    def describe(self) -> str:
        return "a network such as `192.168.1.0/24`"


HOURS: Final = r"(?:[01]?[0-9]|2[0-3]):[0-5][0-9] ?- ?(?:(?:[01]?[0-9]|2[0-3]):[0-5][0-9]|24:00)"
"""The pattern of a daily time range, such as `21:30-05:00`."""


@dataclass(frozen=True, slots=True)
class Hours:
    """A daily time range, which wraps around midnight if it ends before it begins.

    Both bounds are in minutes since midnight, and `end` is exclusive.
    """

    begin: int
    end: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a string that matches `HOURS`."""
        hour, minute, end_hour, end_minute = map(int, re.findall(r"[0-9]+", text))
        return cls(60 * hour + minute, 60 * end_hour + end_minute)

    def contains(self, minute: int) -> bool:
        """Return whether the range contains a minute of the day."""
        if self.begin < self.end:
            return self.begin <= minute < self.end
        return minute >= self.begin or minute < self.end

    def now(self) -> bool:
        """Return whether the range contains the current local time."""
        local = time.localtime(time.time())
        return self.contains(60 * local.tm_hour + local.tm_min)
