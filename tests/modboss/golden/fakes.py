# SPDX-License-Identifier: Apache-2.0
"""The devices and custom codecs that scenarios script."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Any

from heliograph.modboss import CodecError, DeviceError, Metadata
from tests.modboss.golden.tagged_json import Atom, find_differences, from_json


class ThrownError(Exception):
    """The equivalent of an Elixir throw."""

    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self.value = value


class FakeDevice:
    """Responds to requests as a scenario specifies."""

    def __init__(self, script: dict[str, Any]) -> None:
        self._script = script
        self._calls = 0
        self._calls_by_address: Counter[tuple[str, int]] = Counter()

    def read(self, object_type: str, start: int, count: int) -> Any:
        """Return values, or fail as scripted."""
        reply = self._next_reply(object_type, start)
        if "count" in reply:
            return [0] * reply["count"]
        if "ok" in reply:
            return from_json(reply["ok"])
        if "return" in reply:
            return from_json(reply["return"])
        values = [
            self._stored_value(object_type, address) for address in range(start, start + count)
        ]
        return values[0] if count == 1 and self._script.get("single") != "list" else values

    def write(self, object_type: str, start: int, _values: Any) -> None:
        """Accept values, or fail as scripted."""
        self._next_reply(object_type, start)

    def _stored_value(self, object_type: str, address: int) -> Any:
        objects = self._script.get("objects", {}).get(object_type, {})
        if str(address) in objects:
            return from_json(objects[str(address)])
        fill = self._script.get("fill", 0)
        if fill == "address":
            return address
        return address % 2 if fill == "parity" else from_json(fill)

    def _next_reply(self, object_type: str, start: int) -> dict[str, Any]:
        """Return the scripted reply to the next call, or raise its error."""
        number, self._calls = self._calls, self._calls + 1
        number_at_address = self._calls_by_address[object_type, start]
        self._calls_by_address[object_type, start] += 1
        reply = self._find_reply(object_type, start, number, number_at_address)
        if "error" in reply:
            raise DeviceError(from_json(reply["error"]))
        if "raise" in reply:
            raise RuntimeError(reply["raise"])
        if "raise_badarith" in reply:
            raise ArithmeticError("bad argument in an arithmetic expression")
        if "throw" in reply:
            raise ThrownError(from_json(reply["throw"]))
        if "exit" in reply:
            raise SystemExit(from_json(reply["exit"]))
        return reply

    def _find_reply(
        self, object_type: str, start: int, number: int, number_at_address: int
    ) -> dict[str, Any]:
        replies: list[dict[str, Any]] = self._script.get("replies", [])
        if number < len(replies):
            return replies[number]
        for rule in self._script.get("replies_for", []):
            if rule["type"] != object_type or rule.get("start", start) != start:
                continue
            if number_at_address < len(rule["replies"]):
                reply: dict[str, Any] = rule["replies"][number_at_address]
                return reply
        always: dict[str, Any] = self._script.get("always", {})
        return always


CodecCallRecorder = Callable[[str, str, Any, Metadata | None], None]


class FakeCodec:
    """A codec that only has the functions that its script defines."""

    def __init__(self, name: str, script: dict[str, Any], record_call: CodecCallRecorder) -> None:
        self.name = name
        self.module: str | None = script.get("module")
        for direction in ("encode", "decode"):
            if direction in script:
                setattr(
                    self,
                    direction,
                    _build_codec_function(direction, name, script[direction], record_call),
                )


def _build_codec_function(
    direction: str, name: str, script: dict[str, Any], record_call: CodecCallRecorder
) -> Callable[..., Any]:
    action = script["do"]

    def without_metadata(value: Any) -> Any:
        record_call(direction, name, value, None)
        return apply_action(action, value, None)

    def with_metadata(value: Any, metadata: Metadata) -> Any:
        record_call(direction, name, value, metadata)
        return apply_action(action, value, metadata)

    def with_optional_metadata(value: Any, metadata: Metadata | None = None) -> Any:
        record_call(direction, name, value, metadata)
        return apply_action(action, value, metadata)

    match script["arity"]:
        case 1:
            return without_metadata
        case 2:
            return with_metadata
    return with_optional_metadata


def apply_action(action: list[Any], value: Any, metadata: Metadata | None) -> Any:
    """Execute a codec's scripted action."""
    operation, *arguments = action
    match operation:
        case "identity":
            return value
        case "multiply":
            return value * arguments[0]
        case "add":
            return value + arguments[0]
        case "const":
            return from_json(arguments[0])
        case "error":
            raise CodecError(from_json(arguments[0]))
        case "return":
            # A return value that ModBoss doesn't accept corresponds to an error without a message.
            raise CodecError(Atom("wrong shape"))  # type: ignore[arg-type]  # on purpose
        case "raise":
            raise RuntimeError(arguments[0])
        case "throw":
            raise ThrownError(from_json(arguments[0]))
        case "exit":
            raise SystemExit(from_json(arguments[0]))
        case "sum":
            return sum(value)
        case "join_words_be":
            joined = 0
            for word in value:
                joined = joined << 16 | word
            return joined
        case "split_words_be":
            return _split_words(value, arguments[0])
        case "f_to_c":
            return _round_half_away((value - 32) * 5 / 9)
        case "c_to_f":
            return value * 9 / 5 + 32
        case "table":
            return _look_up(arguments, value)
    assert metadata is not None, f"{operation} needs metadata"
    match operation:
        case "split_words_be_meta":
            return _split_words(value, metadata.address_count)
        case "echo_metadata":
            return {
                "name": metadata.name,
                "type": metadata.object_type,
                "address_count": metadata.address_count,
                "context": metadata.context,
                "value": value,
            }
        case "by_context":
            key, cases, *default = arguments
            return apply_action(
                _select_action(metadata.context.get(key), cases, default), value, metadata
            )
        case "by_name":
            cases, *default = arguments
            return apply_action(_select_action(metadata.name, cases, default), value, metadata)
    raise ValueError(f"unknown codec operation {operation!r}")


def _split_words(value: int, count: int) -> list[int]:
    return [value >> 16 * index & 0xFFFF for index in reversed(range(count))]


def _round_half_away(value: float) -> int:
    """Round halves away from zero."""
    return int(math.copysign(math.floor(abs(value) + 0.5), value))


def _look_up(arguments: list[Any], value: Any) -> Any:
    pairs, *default = arguments
    for key, result in pairs:
        if not find_differences(from_json(key), value):
            return from_json(result)
    if default:
        return apply_action(default[0], value, None)
    raise LookupError(f"no clause for {value!r}")


def _select_action(key: Any, cases: list[Any], default: list[Any]) -> list[Any]:
    for case_key, action in cases:
        if not find_differences(from_json(case_key), key):
            chosen: list[Any] = action
            return chosen
    if default:
        fallback: list[Any] = default[0]
        return fallback
    raise LookupError(f"no clause for {key!r}")
