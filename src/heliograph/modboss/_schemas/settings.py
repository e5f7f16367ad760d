# SPDX-License-Identifier: Apache-2.0
"""Schema-wide settings: request limits, word and byte order, address numbering, and connection.

They are written as class keyword arguments, or as top-level keys in a device file.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass, fields, replace
from typing import Any, Final, NamedTuple

from heliograph._util.files.problems import did_you_mean
from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph.modboss._object_types import (
    OBJECT_TYPES,
    READ_LIMITS,
    REGISTERS,
    WRITE_LIMITS,
    ObjectType,
)
from heliograph.modboss._schemas.notation import FIRST_ADDRESSES
from heliograph.modboss.codecs._base import Order
from heliograph.modboss.errors import Fault, shown

__all__ = ["OPTIONS", "Connection", "Settings", "limits"]

_MAX_DURATION_S: Final = 3600.0
"""Upper bound for timeouts and delays. Real devices need at most about 5 seconds."""

_PLURALS: Final[dict[str, ObjectType]] = {f"{name}s": name for name in OBJECT_TYPES}


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Connection(FrozenRecord):
    """A schema's default connection settings. Unspecified settings are None.

    `Device`, `AsyncDevice` and the command line use them unless you pass other values.
    """

    unit: int | None = None
    """The factory default unit ID."""
    port: int | None = None
    """The TCP port."""
    timeout: float | None = None
    """Response timeout in seconds."""
    spacing: float | None = None
    """Idle time before each request, in seconds."""
    connect_delay: float | None = None
    """Delay between connecting and the first request, in seconds."""
    close_after: float | None = None
    """Idle time after which the connection is closed, in seconds."""
    refusal_code: int | None = None
    """The exception code that the device returns for unmapped addresses, if not 2 or 3."""


class Settings(NamedTuple):
    """A schema's validated device-wide settings."""

    read_limits: MappingOf[ObjectType, int] = frozendict(READ_LIMITS)
    write_limits: MappingOf[ObjectType, int] = frozendict(WRITE_LIMITS)
    codec_options: MappingOf[str, Any] = frozendict()
    """Default options, such as `word_order`, for every codec that accepts them."""
    connection: Connection = Connection()
    about: MappingOf[str, Any] = frozendict()
    """The author's notes about the device. They don't affect how it is read or written."""
    first: MappingOf[ObjectType, int] = frozendict.fromkeys(OBJECT_TYPES, 0)
    """The address of the first object of each type in the schema's numbering."""

    def changed(self, options: MappingOf[str, Any]) -> tuple[Settings, list[Fault]]:
        """Return a copy with `options` applied, and a list of errors in those options."""
        settings = self._replace(first=Settings().first)
        faults = []
        for option in options:
            if option not in _CHECKS:
                text = f"a schema has no option {shown(option)}; it takes {', '.join(OPTIONS)}"
                faults.append(Fault("unknown_schema_option", None, text, {"option": option}))
        for option, check in _CHECKS.items():
            value = options.get(option)
            if value is not None:
                changes, new_faults = check(option, value, settings)
                settings = settings._replace(**changes)
                faults += new_faults
        return settings, faults


_Checked = tuple[dict[str, Any], list[Fault]]


def limits(
    option: str, given: Any, defaults: MappingOf[ObjectType, int]
) -> tuple[dict[ObjectType, int], list[Fault]]:
    """Return the request limits of one operation after applying overrides, and any errors.

    Args:
        option: The option's name, for error messages.
        given: Address counts keyed by plural object type, such as `{"coils": 64}`, or a single
            number that applies to registers.
        defaults: The protocol's limits.
    """
    plurals: dict[str, ObjectType] = {f"{name}s": name for name in defaults}
    if type(given) is int:
        given = {plural: given for plural, name in plurals.items() if name in REGISTERS}
    if not isinstance(given, MappingOf):
        example = "{'holding_registers': 64}"
        text = f"{option} is {shown(given)}; expected a mapping such as {example}"
        return dict(defaults), [Fault("bad_argument", None, text, {"option": option})]
    result = dict(defaults)
    faults = []
    for key, limit in given.items():
        object_type = plurals.get(key) if isinstance(key, str) else None
        parameters = {"option": option, "key": key, "limit": limit}
        if object_type is None:
            text = f"{option} has no {shown(key)}; it takes {', '.join(plurals)}"
            faults.append(Fault("unknown_limit", None, text, parameters))
        elif type(limit) is not int or limit < 1:
            text = f"{option} of {key} is {shown(limit)}; it must be a positive integer"
            faults.append(Fault("invalid_limit", None, text, parameters))
        else:
            result[object_type] = limit
    return result, faults


def _check_read_limits(option: str, raw_value: Any, settings: Settings) -> _Checked:
    read_limits, faults = limits(option, raw_value, settings.read_limits)
    return {"read_limits": frozendict(read_limits)}, faults


def _check_write_limits(option: str, raw_value: Any, settings: Settings) -> _Checked:
    write_limits, faults = limits(option, raw_value, settings.write_limits)
    return {"write_limits": frozendict(write_limits)}, faults


def _check_order(option: str, raw_value: Any, settings: Settings) -> _Checked:
    try:
        Order(**{option: raw_value})
    except ValueError as error:
        return _invalid_option(option, str(error), raw_value)
    return _codec_option(option, raw_value, settings), []


def _check_missing(option: str, raw_value: Any, settings: Settings) -> _Checked:
    if isinstance(raw_value, float) and math.isnan(raw_value):
        return _codec_option(option, raw_value, settings), []
    text = f"missing is {shown(raw_value)}; the only schema-wide sentinel is NaN (.nan)"
    return _invalid_option(option, text, raw_value)


def _codec_option(option: str, raw_value: Any, settings: Settings) -> dict[str, Any]:
    return {"codec_options": frozendict({**settings.codec_options, option: raw_value})}


def _check_first_address(option: str, value: Any, _settings: Settings) -> _Checked:
    if type(value) is int and value in FIRST_ADDRESSES:
        return {"first": frozendict(zip(OBJECT_TYPES, FIRST_ADDRESSES[value], strict=True))}, []
    for holding, *others in FIRST_ADDRESSES.values():
        if type(value) is int and value in others:
            text = f"{option} is {value}; use {holding}, which also covers addresses from {value}"
            return _invalid_option(option, text, value)
    first = dict.fromkeys(OBJECT_TYPES, 0)
    for key, number in value.items() if isinstance(value, MappingOf) else [(None, None)]:
        if key not in _PLURALS or type(number) is not int or number < 0:
            text = (
                f"{option} is {shown(value)}; expected 0, 1, 40001 or 400001, or a number for each "
                "type, such as {'holding_registers': 40000}"
            )
            return _invalid_option(option, text, value)
        first[_PLURALS[key]] = number
    return {"first": frozendict(first)}, []


def _check_connection(option: str, raw_value: Any, settings: Settings) -> _Checked:
    valid_keys = [attribute.name for attribute in fields(Connection)]
    if not isinstance(raw_value, MappingOf):
        text = f"{option} is {shown(raw_value)}; expected a mapping such as {{'unit': 1}}"
        return _invalid_option(option, text, raw_value)
    faults = []
    for key, value in raw_value.items():
        if key not in valid_keys:
            fix = did_you_mean(str(key), valid_keys, f"there are {', '.join(valid_keys)}")
            text = f"{option} has no {shown(key)}; {fix}"
        elif key in {"unit", "port", "refusal_code"}:
            maximum = 0xFFFF if key == "port" else 255
            if type(value) is int and 0 <= value <= maximum:
                continue
            text = f"{option}: {key} is {shown(value)}; it must be an integer from 0 to {maximum}"
        elif type(value) in {int, float} and 0 <= value <= _MAX_DURATION_S:
            continue
        else:
            text = (
                f"{option}: {key} is {shown(value)}; expected seconds from 0 to {_MAX_DURATION_S:g}"
            )
        parameters = {"option": option, "key": key, "value": value}
        faults.append(Fault("invalid_schema_option", None, text, parameters))
    if faults:
        return {}, faults
    return {"connection": replace(settings.connection, **raw_value)}, []


def _check_about(option: str, raw_value: Any, _settings: Settings) -> _Checked:
    if isinstance(raw_value, MappingOf):
        return {"about": frozendict(raw_value)}, []
    return _invalid_option(
        option, f"{option} is {shown(raw_value)}; expected a mapping of notes", raw_value
    )


def _invalid_option(option: str, text: str, value: Any) -> _Checked:
    return {}, [Fault("invalid_schema_option", None, text, {"option": option, "value": value})]


_CHECKS: Final[dict[str, Callable[[str, Any, Settings], _Checked]]] = {
    "max_batch_reads": _check_read_limits,
    "max_batch_writes": _check_write_limits,
    "word_order": _check_order,
    "byte_order": _check_order,
    "missing": _check_missing,
    "first_address": _check_first_address,
    "connection": _check_connection,
    "about": _check_about,
}
OPTIONS: Final = tuple(_CHECKS)
"""The options of a schema."""
