# SPDX-License-Identifier: Apache-2.0
"""Human-readable formatting of event values: durations, numbers with units, and errors."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from heliograph import Error, Ok
from heliograph._plain import Plain, rendered
from heliograph._util.formatting import format_duration
from heliograph.catalog._units import symbol
from heliograph.handlers._catalog_traits import Traits

# A measurement declared with the unit "{value}" takes its unit from this metadata key.
_UNIT_KEY: Final = "unit"
_DYNAMIC_UNIT: Final = "{value}"


def format_fields(
    traits: Traits,
    measured: Mapping[str, Plain],
    plain_metadata: Mapping[str, Plain],
    metadata: Mapping[str, Any],
    gap: str = " ",
) -> Iterator[tuple[str, str]]:
    """Yield each key and value as text, quoted where it would otherwise be ambiguous.

    `measured` and `plain_metadata` are the event's values as plain data. The original `metadata`
    identifies exceptions and results. `gap` separates a number from its unit.
    """
    for key, value in measured.items():
        yield rendered(key), _format_measurement(value, traits.units.get(key), plain_metadata, gap)
    has_dynamic_unit = _DYNAMIC_UNIT in traits.units.values()
    for key, value in plain_metadata.items():
        if not (has_dynamic_unit and key == _UNIT_KEY):  # already printed next to the values
            yield rendered(key), _format_metadata(metadata.get(key), value)


def _format_measurement(
    value: Plain, unit: str | None, plain_metadata: Mapping[str, Plain], gap: str
) -> str:
    if unit == "ns" and type(value) is int:
        return format_duration(value).replace(" ", gap)
    if unit == _DYNAMIC_UNIT:
        unit = str(plain_metadata.get(_UNIT_KEY) or _DYNAMIC_UNIT)
    text = rendered(value)
    if unit in {None, "ns"} or not isinstance(value, int | float) or isinstance(value, bool):
        return text
    unit_symbol = symbol(unit)
    if not unit_symbol:
        return text
    return (
        f"{text}{gap}{unit_symbol}"
        if rendered(unit_symbol) == unit_symbol
        else rendered(f"{text} {unit_symbol}")
    )


def _format_metadata(original: object, value: Plain) -> str:
    """Format a metadata value as a single token."""
    match original, value:
        case Ok(), {"ok": None}:
            return "Ok()"
        case Ok(), {"ok": inner}:
            return f"Ok({_format_metadata(original.value, inner)})"
        case Error(), {"error": inner}:
            return f"Error({_format_metadata(original.reason, inner)})"
        case BaseException(), dict():
            return rendered(_format_exception(original, value))
        case _ if isinstance(value, list | dict):
            return rendered(_format_collection(value) or "none")
        case _:
            return rendered(value)


def _format_exception(error: BaseException, value: dict[str, Plain]) -> str:
    """Describe an exception by its message, adding the class if the message needs context."""
    kind, message = type(error).__name__, value.get("message")
    if not message:
        return kind
    # `OSError` stores any two arguments as `errno` and `strerror`.
    if (
        isinstance(error, OSError)
        and isinstance(error.errno, int)
        and error.strerror
        and message == str(error)  # otherwise, the message was redacted or truncated
    ):
        names = [repr(path) for path in (error.filename, error.filename2) if path is not None]
        return ": ".join([str(error.strerror), *names])
    is_heliograph_error = type(error).__module__.partition(".")[0] == "heliograph"
    return (
        str(message) if is_heliograph_error or isinstance(error, OSError) else f"{kind}: {message}"
    )


def _format_collection(value: list[Plain] | dict[str, Plain]) -> str:
    """Format a list or mapping as comma-separated items, with nested ones in parentheses."""
    if isinstance(value, dict):
        return ", ".join([f"{key}: {_format_item(item)}" for key, item in value.items()])
    return ", ".join([_format_item(item) for item in value])


def _format_item(value: Plain) -> str:
    if isinstance(value, list | dict):
        return f"({_format_collection(value)})"
    return value if isinstance(value, str) else rendered(value)
