# SPDX-License-Identifier: Apache-2.0
"""Imports ESPHome's `modbus_controller` components.

Reference: https://esphome.io/components/modbus_controller/
"""

from __future__ import annotations

import math
import re
from fractions import Fraction
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.importing.configured_devices import Collected
from heliograph.modboss.importing.foreign_yaml import (
    Tagged,
    UnknownValueError,
    YamlList,
    YamlMapping,
    read_yaml,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from heliograph.modboss.importing.configured_devices import ConfiguredDevice

_PLATFORM: Final = "modbus_controller"
_OBJECT_TYPES: Final = {
    "holding": "holding_register",
    "read": "input_register",
    "input": "input_register",
    "coil": "coil",
    "discrete_input": "discrete_input",
}
_TYPES: Final = {
    "U_WORD": ("uint16", 1),
    "S_WORD": ("int16", 1),
    "U_DWORD": ("uint32", 2),
    "S_DWORD": ("int32", 2),
    "U_QWORD": ("uint64", 4),
    "S_QWORD": ("int64", 4),
    "FP32": ("float32", 2),
}
"""Value type -> (codec, register count)."""
_SWAPPED: Final = {(1, "_S"): "byte_order", (2, "_R"): "word_order", (4, "_R"): "word_order"}
"""(Register count, value type suffix) -> the order that the suffix reverses."""
_SECONDS_PER_UNIT: Final = {"ms": 0.001, "milli": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86400}
"""Time unit prefix -> seconds."""
# Filters that only throttle or smooth values, so the raw register is still valid without them.
_IGNORABLE_FILTERS: Final = frozenset(
    {
        *("throttle", "delta", "debounce", "heartbeat", "timeout", "skip_initial", "filter_out"),
        *("median", "quantile", "min", "max", "sliding_window_moving_average", "throttle_average"),
        *("exponential_moving_average", "round", "round_to_multiple_of", "clamp"),
        *("delayed_on", "delayed_off", "delayed_on_off", "settle", "throttle_with_priority"),
    }
)
_FORMULA: Final = re.compile(r"\s*return\s*\(?\s*x\s*([*/+-])\s*(\d+\.?\d*|\.\d+)f?\s*\)?\s*;?\s*")
"""A lambda that only scales, such as `return x * 0.1;`."""


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return a file's devices, or None if it is not an ESPHome Modbus configuration."""
    if path.suffix.lower() not in {".yaml", ".yml"} or _PLATFORM not in text:
        return None
    top = read_yaml(text, path)
    if isinstance(top, YamlList):  # the target of `sensor: !include sensors.yaml`
        items, top = top, YamlMapping(1)
        top["sensor"] = items
    if not isinstance(top, YamlMapping):
        return None
    if isinstance(configured := top.get("substitutions"), YamlMapping):
        _substitute(top, {key: str(value) for key, value in configured.items()}, set())
    devices = _parse_controllers(top)
    for component, item in _iter_components(top, _PLATFORM):
        controller = str(item.get("modbus_controller_id", next(iter(devices), "modbus")))
        device = devices.setdefault(controller, _Device(Collected(controller), None))
        name = _item_name(item, component)
        if component not in _READERS:
            reason = "it is write-only, and imports are read-only"
            device.made.skip_item(item.line, name, reason)
            continue
        try:
            mapping = {"name": name, **_READERS[component](item, device.made, name)}
            skip = item.integer("skip_updates") or 1
        except UnknownValueError as error:
            device.made.skip_item(error.line, name, str(error))
            continue
        interval = None if device.every is None else device.every * skip
        device.made.take(item.line, mapping, interval)
    for device in [*devices.values()][:1]:
        for line, description in _iter_includes(top):
            device.made.skip_item(
                line, description, "it is in another file; import that separately"
            )
        for component, item in _iter_components(top, "template", "copy"):
            if component.endswith("sensor"):
                reason = "ESPHome computes it from other values"
                device.made.skip_item(item.line, _item_name(item, component), reason)
    return [each.made.device() for each in devices.values()] or None


def _item_name(item: YamlMapping, component: str) -> str:
    return str(item.get("name") or item.get("id") or f"{component} in line {item.line}")


class _Device:
    """A device and its polling interval in seconds, which is None if unknown."""

    def __init__(self, made: Collected, every: float | None) -> None:
        self.made = made
        self.every = every


def _substitute(node: Any, values: dict[str, str], seen: set[int]) -> None:
    """Expand `${name}` and `$name` in place, using the values of `substitutions`."""

    def put(value: Any) -> Any:
        if isinstance(value, str) and "$" in value:
            pattern = r"\$(?:\{(\w+)\}|(\w+))"
            return re.sub(pattern, lambda at: values.get(at[1] or at[2], at[0]), value)
        if isinstance(value, Tagged) and isinstance(value.value, str):
            return Tagged(value.tag, put(value.value), value.line)
        _substitute(value, values, seen)
        return value

    if not isinstance(node, YamlMapping | YamlList) or id(node) in seen:
        return
    seen.add(id(node))
    for at, value in [*(node.items() if isinstance(node, YamlMapping) else enumerate(node))]:
        node[at] = put(value)


def _parse_controllers(top: YamlMapping) -> dict[str, _Device]:
    found = {}
    configured = top.get(_PLATFORM)
    for each in configured if isinstance(configured, YamlList) else [configured]:
        if not isinstance(each, YamlMapping):
            continue
        name = str(each.get("id", "modbus"))
        collected = Collected(name)
        try:
            collected.unit = each.integer("address") or 1
        except UnknownValueError as error:
            collected.remarks.append(
                f"line {error.line}: {error}; add the unit to the gateway's file"
            )
        collected.set_timing(spacing=_parse_seconds(each.get("command_throttle")))
        collected.remarks.append(_serial_line_remark(top, each))
        interval = each.get("update_interval", "60s")
        found[name] = _Device(
            collected, math.inf if interval == "never" else _parse_seconds(interval)
        )
    return found


def _serial_line_remark(top: YamlMapping, controller: YamlMapping) -> str:
    """Return a remark on how to reach the serial line that the ESPHome board is wired to."""
    uarts = top.get("uart")
    options = []
    for uart in uarts if isinstance(uarts, YamlList) else [uarts]:
        if isinstance(uart, YamlMapping):
            parity = str(uart.get("parity", "NONE"))[:1].upper()
            options = [f"baudrate={uart.get('baud_rate')}"]
            options += [f"parity={parity}"] if parity != "N" else []
            options += ["stopbits=2"] if uart.get("stop_bits") == 2 else []
    query = f"?{'&'.join(options)}" if options else ""
    return (
        f"line {controller.line}: the device is on a serial line of ESPHome's board; connect the "
        f"line to this machine, and specify its URL, such as rtu:///dev/ttyUSB0{query}"
    )


def _iter_components(top: YamlMapping, *platforms: str) -> Iterator[tuple[str, YamlMapping]]:
    """Yield all components that use one of these platforms."""
    for component, configured in top.items():
        for item in configured if isinstance(configured, YamlList) else [configured]:
            if isinstance(item, YamlMapping) and item.get("platform") in platforms:
                yield component, item


def _iter_includes(top: YamlMapping) -> Iterator[tuple[int, str]]:
    """Yield the packages and included components, which are defined in other files."""
    for key in [key for key in top if key in {"packages", "<<", _PLATFORM, *_READERS}]:
        value = top[key]
        if isinstance(value, Tagged):
            yield top.line_of(key), f"{key} is {value}"
        elif isinstance(value, YamlList):
            for line, each in zip(value.lines, value, strict=True):
                if isinstance(each, Tagged):
                    yield line, f"{key} has {each}"
        elif isinstance(value, YamlMapping) and key == "packages":
            for name in value:
                yield value.line_of(name), f"the package {name}"


# -- Component types ------------------------------------------------------------------------------


def _convert_sensor(item: YamlMapping, device: Collected, name: str) -> dict[str, Any]:
    """Convert a sensor, folding its lambda and filters into a scale and an offset."""
    scale, offset = _fold_lambda(item, "lambda", Fraction(1), Fraction(0))
    for key, each in _select_filters(item, device, name, "multiply", "offset", "lambda"):
        if key == "multiply":
            factor = _parse_fraction(each, key)
            scale, offset = scale * factor, offset * factor
        elif key == "offset":
            offset += _parse_fraction(each, key)
        else:
            scale, offset = _fold_lambda(each, key, scale, offset)
    return _scaling_options(item, scale, offset, item.get("unit_of_measurement"))


def _select_filters(
    item: YamlMapping, device: Collected, name: str, *known: str
) -> list[tuple[str, YamlMapping]]:
    """Return the `known` filters in order. Raise if any other filter transforms the value."""
    configured, found = item.get("filters") or [], []
    for each in (
        configured if isinstance(configured, list) else [configured]
    ):  # one filter needs no list
        key = next(iter(each), "") if isinstance(each, YamlMapping) else str(each)
        line = each.line if isinstance(each, YamlMapping) else item.line_of("filters")
        if key in known and isinstance(each, YamlMapping):
            found.append((key, each))
        elif key in _IGNORABLE_FILTERS:
            device.skip_item(line, f"{name}: the filter {key}", "values are reported unfiltered")
        else:
            raise UnknownValueError(line, f"the filter {key} transforms the value")
    return found


def _convert_number(item: YamlMapping, _device: Collected, _name: str) -> dict[str, Any]:
    """Convert a number component. On reads, ESPHome divides by `multiply`."""
    factor = _parse_fraction(item, "multiply") if "multiply" in item else Fraction(1)
    if not factor:
        raise UnknownValueError(item.line_of("multiply"), "multiply is 0")
    scale, offset = _fold_lambda(item, "lambda", 1 / factor, Fraction(0))
    return _scaling_options(item, scale, offset, item.get("unit_of_measurement"))


def _scaling_options(
    item: YamlMapping, scale: Fraction, offset: Fraction, unit: Any
) -> dict[str, Any]:
    if not scale:
        raise UnknownValueError(item.line, "it is multiplied by 0")
    options: dict[str, Any] = {"unit": str(unit)} if unit else {}
    for key, value, default in (("scale", scale, 1), ("offset", offset, 0)):
        if value != default:
            options[key] = int(value) if value.denominator == 1 else float(value)
    return {**_register_options(item), **options}


def _convert_binary(item: YamlMapping, device: Collected, name: str) -> dict[str, Any]:
    """Convert a binary state: a single bit, or whether any bit of a mask is set."""
    _reject_lambda(item)
    _select_filters(item, device, name)
    if item.get("inverted"):
        raise UnknownValueError(item.line_of("inverted"), "it is on while its bit is 0")
    place = _address_options(item, "")
    if not place["type"].endswith("register"):
        return {**place, "codec": "boolean"}
    mask = (0xFFFF if item.get("bitmask") is None else item.integer("bitmask") or 0) & 0xFFFF
    if mask.bit_count() == 1:
        return {**place, "bit": mask.bit_length() - 1}
    codec = _convert_bitmask("uint16", 1, mask, item)
    reason = "it is on if any of several bits is set; they are reported as a number, where 0 is off"
    device.skip_item(item.line_of("bitmask"), f"{name}: the state", reason)
    return {**place, **codec}


def _convert_select(item: YamlMapping, _device: Collected, _name: str) -> dict[str, Any]:
    """Convert a select component to an enum."""
    _reject_lambda(item)
    options = item.get("optionsmap")
    if not isinstance(options, YamlMapping):
        raise UnknownValueError(item.line_of("optionsmap"), "it has no optionsmap")
    enum = {options.integer(name): name for name in options}
    return {**_register_options(item), "enum": enum, "unlisted": "number"}


def _convert_text(item: YamlMapping, device: Collected, name: str) -> dict[str, Any]:
    """Convert a text sensor to a string, or to bytes if ESPHome displays it in hexadecimal."""
    _reject_lambda(item)
    _select_filters(item, device, name)
    size = item.integer("response_size") or 2 * (item.integer("register_count") or 1)
    encoding = str(item.get("raw_encode", "ANSI")).upper()
    if size % 2:
        raise UnknownValueError(
            item.line_of("response_size"), f"it has half a register, {size} bytes"
        )
    if encoding not in {"ANSI", "NONE", "HEXBYTES"}:
        text = f"raw_encode is {encoding}, which device files don't support"
        raise UnknownValueError(item.line_of("raw_encode"), text)
    codec = "bytes" if encoding == "HEXBYTES" else "text"
    return {**_address_options(item, ""), "codec": codec, "count": size // 2}


_READERS: Final[dict[str, Callable[[YamlMapping, Collected, str], dict[str, Any]]]] = {
    "sensor": _convert_sensor,
    "binary_sensor": _convert_binary,
    "text_sensor": _convert_text,
    "number": _convert_number,
    "select": _convert_select,
    "switch": _convert_binary,
}


# -- Registers ------------------------------------------------------------------------------------


def _register_options(item: YamlMapping) -> dict[str, Any]:
    """Return the address and encoding of a numeric item."""
    kind = str(item.get("value_type", "U_WORD")).upper()
    codec, size = _TYPES.get(re.sub("_[RS]$", "", kind), (None, 0))
    swapped = _SWAPPED.get((size, kind[-2:]))
    if codec is None or (kind not in _TYPES and swapped is None):
        text = f"value_type is {kind}, which only a lambda can decode"
        raise UnknownValueError(item.line_of("value_type"), text)
    place = _address_options(item, "holding")
    if not place["type"].endswith("register"):
        raise UnknownValueError(
            item.line_of("register_type"), "it combines several bits into a number"
        )
    mask = item.integer("bitmask")
    order = {swapped: "little"} if swapped else {}
    if mask is None or size == 4:  # ESPHome ignores the mask of a 64-bit value
        return {**place, "codec": codec, **order}
    return {**place, **_convert_bitmask(codec, size, mask, item), **order}


def _convert_bitmask(codec: str, size: int, mask: int, item: YamlMapping) -> dict[str, Any]:
    """Convert a mask of contiguous bits to a bit field."""
    mask &= (1 << 16 * size) - 1
    last = mask.bit_length() - 1
    if mask == (1 << 16 * size) - 1:
        return {"codec": codec}
    first = last + 1 - mask.bit_count()
    if not mask or codec == "float32" or mask >> first << first != mask:
        text = f"bitmask is {mask:#x}, but only contiguous bits of an integer are supported"
        raise UnknownValueError(item.line_of("bitmask"), text)
    return {"bit": first if first == last else (first, last), "count": size}


def _address_options(item: YamlMapping, default: str) -> dict[str, Any]:
    for key in ("custom_command", "custom_pdu"):
        if key in item:
            raise UnknownValueError(item.line_of(key), "it sends a custom request")
    if isinstance(item.get("<<"), Tagged):
        raise UnknownValueError(item.line_of("<<"), f"part of it is in another file: {item['<<']}")
    declared = item.get("register_type", default)
    kind, address = _OBJECT_TYPES.get(str(declared)), item.integer("address")
    if kind is None or address is None:
        key = "register_type" if kind is None else "address"
        raise UnknownValueError(item.line_of(key), f"{key} is {item.get(key)}")
    key = "byte_offset" if "byte_offset" in item else "offset"
    offset = item.integer(key) or 0
    if kind.endswith("register"):
        if offset % 2:
            raise UnknownValueError(item.line_of(key), "it starts in the middle of a register")
        offset //= 2
    return {"type": kind, "address": address + offset}


def _reject_lambda(item: YamlMapping) -> None:
    if "lambda" in item:
        raise UnknownValueError(item.line_of("lambda"), "its value is computed by a lambda")


def _fold_lambda(
    item: YamlMapping, key: str, scale: Fraction, offset: Fraction
) -> tuple[Fraction, Fraction]:
    """Fold a lambda into the scale and offset. Only simple arithmetic on `x` is supported."""
    if key not in item:
        return scale, offset
    code = item[key].value if isinstance(item[key], Tagged) else item[key]
    found = _FORMULA.fullmatch(str(code))
    if found is None or not (number := Fraction(found[2])):
        raise UnknownValueError(item.line_of(key), "its value is computed by a lambda")
    if found[1] in "*/":
        factor = number if found[1] == "*" else 1 / number
        return scale * factor, offset * factor
    return scale, offset + (number if found[1] == "+" else -number)


def _parse_fraction(item: YamlMapping, key: str) -> Fraction:
    return Fraction(str(item.number(key) or 0))


def _parse_seconds(text: Any) -> float | None:
    found = re.fullmatch(rf"([0-9.]+) *({'|'.join(_SECONDS_PER_UNIT)})[a-z]*", str(text))
    return None if found is None else float(found[1]) * _SECONDS_PER_UNIT[found[2]]
