# SPDX-License-Identifier: Apache-2.0
"""Imports ESPHome's `modbus_controller` components.

Reference: https://esphome.io/components/modbus_controller/
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from typing import Any, Final

from heliograph._tools.importers.configured_devices import Collected, ConfiguredDevice
from heliograph._tools.importers.entity_classes import class_options
from heliograph._tools.importers.foreign_yaml import (
    Tagged,
    UnknownValueError,
    YamlList,
    YamlMapping,
    read_yaml,
)
from heliograph.modboss._timing import DEFAULT_TIMEOUT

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
_DEFAULT_TURNAROUND_S: Final = 0.6
"""The delay between requests if the file specifies none."""
# Keys that only affect the board's wiring, the display, writes or error handling.
_IRRELEVANT_UART_KEYS: Final = {
    "id",
    "tx_pin",
    "rx_pin",
    "flow_control_pin",
    "rx_buffer_size",
    "debug",
}
_IRRELEVANT_BUS_KEYS: Final = {"id", "flow_control_pin", "role", "setup_priority"}
_IRRELEVANT_CONTROLLER_KEYS: Final = {
    "setup_priority", "max_cmd_retries", "offline_skip_updates", "allow_duplicate_commands",
}  # fmt: skip
_IRRELEVANT_ITEM_KEYS: Final = {
    "id", "icon", "internal", "disabled_by_default", "accuracy_decimals", "force_update",
    "expire_after", "web_server", "device_id", "retain", "discovery", "state_topic", "mode",
    "min_value", "max_value", "step", "use_write_multiple", "write_lambda", "optimistic",
    "restore_mode", "assumed_state",
}  # fmt: skip
_SUBSTITUTION: Final = re.compile(r"\$(?:\{(\w+)\}|(\w+))")
_MAX_SUBSTITUTION_DEPTH: Final = 5
_MAX_EXPANDED_LENGTH: Final = 1000
"""These limits stop the expansion of substitutions that refer to themselves."""
_FORMULA: Final = re.compile(r"\s*return\s*\(?\s*x\s*([*/+-])\s*(\d+\.?\d*|\.\d+)f?\s*\)?\s*;?\s*")
"""A lambda that only scales, such as `return x * 0.1;`."""


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return a file's devices, or None if it is not an ESPHome Modbus configuration."""
    if path.suffix.lower() not in {".yaml", ".yml"} or not re.search(
        f"{_PLATFORM}|!include ", text
    ):
        return None
    top = read_yaml(text, path)
    if isinstance(top, YamlList):  # the target of `sensor: !include sensors.yaml`
        items = top
        top = YamlMapping(1)
        top["sensor"] = items
    if not isinstance(top, YamlMapping):
        return None
    _merge_packages(top)
    substitutions = [pair for table in top.tables("substitutions") for pair in table.items()]
    _substitute(top, {key: str(value) for key, value in substitutions}, set())
    devices = _parse_controllers(top)
    for component, item in _iter_components(top):
        if item.get("platform") != _PLATFORM:
            continue
        controller = str(item.get("modbus_controller_id", next(iter(devices), "modbus")))
        device = devices.setdefault(controller, _Device(Collected(controller), None))
        name = _item_name(item, component)
        if component not in _READERS:
            reason = "it is write-only, and imports are read-only"
            device.collected.skip_item(item.line, name, reason)
            continue
        try:
            mapping = {"name": name, **_READERS[component](item, device.collected, name)}
            skipped_updates = item.integer("skip_updates") or 0
        except UnknownValueError as error:
            device.collected.skip_item(error.line, name, str(error))
            continue
        if component in {"number", "select", "switch"}:
            mapping["kind"] = "setting"
        mapping |= class_options(item, name, device.collected)
        device.collected.has_display_names = bool(item.get("name"))  # an `id` is internal
        interval = None if device.interval_s is None else device.interval_s * (skipped_updates + 1)
        device.collected.take(item.line, mapping, interval)
        device.collected.report_unused(item, _IRRELEVANT_ITEM_KEYS)
    for device in [*devices.values()][:1]:
        for line, description, reason in _iter_unresolved(top):
            device.collected.skip_item(line, description, reason)
        for component, item in _iter_components(top):
            platform = item.get("platform")
            if component.endswith("sensor") and platform != _PLATFORM:
                reason = f"its platform is {platform}, and only {_PLATFORM} is imported"
                device.collected.skip_item(item.line, _item_name(item, component), reason)
    return [device.collected.device() for device in devices.values()] or None


def _item_name(item: YamlMapping, component: str) -> str:
    return str(item.get("name") or item.get("id") or f"{component} in line {item.line}")


class _Device:
    """A device and its polling interval in seconds, which is None if unknown."""

    def __init__(self, collected: Collected, interval_s: float | None) -> None:
        self.collected = collected
        self.interval_s = interval_s


def _merge_packages(top: YamlMapping) -> None:
    """Merge local packages into `top`: lists are concatenated, and mappings merged by key."""
    packages = top.get("packages")
    listed = [*packages.values()] if isinstance(packages, YamlMapping) else top.entries("packages")
    top["packages"] = YamlList()
    for package in reversed(listed):
        if not isinstance(package, YamlMapping) or "url" in package:
            top["packages"].append(package)
            continue
        _merge_packages(package)
        for key in package:
            inherited = package[key]
            override = top.get(key)
            if override is None:
                top[key] = inherited
            elif isinstance(inherited, YamlMapping) and isinstance(override, YamlMapping):
                override.lines = inherited.lines | override.lines
                override |= inherited | override
            else:
                top[key] = YamlList([*package.entries(key), *top.entries(key)])
            top.lines.setdefault(key, package.line_of(key))


def _expand(text: str, values: dict[str, str]) -> str:
    """Expand the substitutions in a string, including those that their values refer to."""
    for _ in range(_MAX_SUBSTITUTION_DEPTH):
        text = _SUBSTITUTION.sub(lambda match: values.get(match[1] or match[2], match[0]), text)
        if len(text) > _MAX_EXPANDED_LENGTH:
            break
    return text


def _substitute(node: Any, values: dict[str, str], seen: set[int]) -> None:
    """Expand `${name}` and `$name` in place, using the values of `substitutions`."""

    def put(value: Any) -> Any:
        if isinstance(value, str) and "$" in value:
            return _expand(value, values)
        if isinstance(value, Tagged) and isinstance(value.value, str):
            return replace(value, value=put(value.value))
        _substitute(value, values, seen)
        return value

    if not isinstance(node, YamlMapping | YamlList) or id(node) in seen:
        return
    seen.add(id(node))
    for key, value in [*(node.items() if isinstance(node, YamlMapping) else enumerate(node))]:
        node[key] = put(value)


def _parse_controllers(top: YamlMapping) -> dict[str, _Device]:
    devices = {}
    for controller in top.tables(_PLATFORM):
        if isinstance(controller.get("id"), Tagged):
            continue  # `!extend` or `!remove`, which `_iter_unresolved` reports
        name = str(controller.get("id", "modbus"))
        device = Collected(name)
        try:
            unit = controller.integer("address")
            device.set_unit_id(controller.line_of("address"), 1 if unit is None else unit)
        except UnknownValueError as error:
            device.ask_for("unit", error.line, f"{error}; add the unit, or pass --unit")
        bus = _find_component(top, "modbus", controller.get("modbus_id"))
        uart = _find_component(top, "uart", bus.get("uart_id"))
        device.remarks.append(_serial_line_remark(controller, uart))
        _copy_timing(controller, bus, device)
        interval = controller.get("update_interval", "60s")
        interval_s = math.inf if interval == "never" else _parse_seconds(interval)
        if interval_s is None:
            line = controller.line_of("update_interval")
            reason = "it is not a duration"
            device.skip_item(line, f"update_interval is {interval}", reason)
        device.report_unused(controller, _IRRELEVANT_CONTROLLER_KEYS)
        device.report_unused(bus, _IRRELEVANT_BUS_KEYS)
        device.report_unused(uart, _IRRELEVANT_UART_KEYS)
        devices[name] = _Device(device, interval_s)
    return devices


def _find_component(top: YamlMapping, kind: str, wanted_id: Any) -> YamlMapping:
    """Return the component with an ID, or the only one if the ID is None, or an empty mapping."""
    matches = [
        component for component in top.tables(kind) if wanted_id in (None, component.get("id"))
    ]
    return matches[0] if len(matches) == 1 else YamlMapping(top.line)


def _copy_timing(controller: YamlMapping, bus: YamlMapping, device: Collected) -> None:
    """Copy the timeout and the request spacing, which older releases set on the controller."""
    device.copy_timing("spacing", controller, "command_throttle", _parse_seconds)
    device.copy_timing("spacing", bus, "turnaround_time", _parse_seconds)
    if "command_throttle" not in controller and "turnaround_time" not in bus:
        device.set_timing("spacing", _DEFAULT_TURNAROUND_S)
    # ESPHome only waits this long for a response to start, so it may be too short a timeout.
    if 0 < (_parse_seconds(bus.get("send_wait_time")) or 0) < DEFAULT_TIMEOUT:
        reason = f"heliograph waits up to {DEFAULT_TIMEOUT:g} s for the complete response"
        device.skip_item(bus.line_of("send_wait_time"), "send_wait_time", reason)
    else:
        device.copy_timing("timeout", bus, "send_wait_time", _parse_seconds)


def _serial_line_remark(controller: YamlMapping, uart: YamlMapping) -> str:
    """Return a remark on how to reach the serial line that the ESPHome board is wired to."""
    options = {
        "baudrate": (uart.get("baud_rate", "RATE"), None),
        "bytesize": (uart.get("data_bits", 8), "8"),
        "parity": (str(uart.get("parity", "NONE"))[:1].upper(), "N"),
        "stopbits": (uart.get("stop_bits", 1), "1"),
    }
    query = "&".join(
        f"{key}={value}" for key, (value, default) in options.items() if str(value) != default
    )
    return (
        f"line {controller.line}: the device is on a serial line of ESPHome's board; connect the "
        f"line to this machine, and specify its URL, such as rtu:///dev/ttyUSB0?{query}"
    )


def _iter_components(top: YamlMapping) -> Iterator[tuple[str, YamlMapping]]:
    """Yield all components that specify a platform."""
    for component in top:
        if component.startswith("."):
            continue  # ESPHome ignores such keys, which only hold YAML anchors
        for item in top.tables(component):
            if item.get("platform"):
                yield component, item


def _iter_unresolved(top: YamlMapping) -> Iterator[tuple[int, str, str]]:
    """Yield the packages, includes and overrides that are not imported, with line and reason."""
    for key in ("packages", "<<", "uart", "modbus", _PLATFORM, *_READERS):
        for entry in top.entries(key):
            if isinstance(entry, Tagged):
                yield entry.line, f"{key} has {entry}", entry.problem
            elif key == "packages":
                yield top.line_of(key), "a remote package", "download it, and import it separately"
            elif isinstance(entry, YamlMapping) and isinstance(entry.get("id"), Tagged):
                yield entry.line, f"{key} has {entry['id']}", "changes to a package are not applied"


# -- Component types ------------------------------------------------------------------------------


def _convert_sensor(item: YamlMapping, device: Collected, name: str) -> dict[str, Any]:
    """Convert a sensor, folding its lambda and filters into a scale and an offset."""
    scale, offset = _fold_lambda(item, "lambda", Fraction(1), Fraction(0))
    for key, step in _select_filters(item, device, name, "multiply", "offset", "lambda"):
        if key == "multiply":
            factor = _parse_fraction(step, key)
            scale = scale * factor
            offset = offset * factor
        elif key == "offset":
            offset += _parse_fraction(step, key)
        else:
            scale, offset = _fold_lambda(step, key, scale, offset)
    return _scaling_options(item, scale, offset, item.get("unit_of_measurement"))


def _select_filters(
    item: YamlMapping, device: Collected, name: str, *supported: str
) -> list[tuple[str, YamlMapping]]:
    """Return the `supported` filters in order. Raise if any other filter transforms the value."""
    configured = item.get("filters") or []
    selected = []
    # A single filter may be written without a list.
    for step in configured if isinstance(configured, list) else [configured]:
        key = next(iter(step), "") if isinstance(step, YamlMapping) else str(step)
        line = step.line if isinstance(step, YamlMapping) else item.line_of("filters")
        if key in supported and isinstance(step, YamlMapping):
            selected.append((key, step))
        elif key in _IGNORABLE_FILTERS:
            device.skip_item(line, f"{name}: the filter {key}", "values are reported unfiltered")
        else:
            raise UnknownValueError(line, f"the filter {key} transforms the value")
    return selected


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
    location = _address_options(item, "")
    if not location["type"].endswith("register"):
        return {**location, "codec": "boolean"}
    mask = (0xFFFF if item.get("bitmask") is None else item.integer("bitmask") or 0) & 0xFFFF
    if mask.bit_count() == 1:
        return {**location, "bit": mask.bit_length() - 1}
    codec = _convert_bitmask("uint16", 1, mask, item)
    reason = "it is on if any of several bits is set; they are reported as a number, where 0 is off"
    device.skip_item(item.line_of("bitmask"), f"{name}: the state", reason)
    return {**location, **codec}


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
    location = _address_options(item, "holding")
    if not location["type"].endswith("register"):
        raise UnknownValueError(
            item.line_of("register_type"), "it combines several bits into a number"
        )
    mask = item.integer("bitmask")
    order = {swapped: "little"} if swapped else {}
    if mask is None or size == 4:  # ESPHome ignores the mask of a 64-bit value
        return {**location, "codec": codec, **order}
    return {**location, **_convert_bitmask(codec, size, mask, item), **order}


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
    kind = _OBJECT_TYPES.get(str(declared))
    address = item.integer("address")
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
    match = _FORMULA.fullmatch(str(code))
    if match is None or not (number := Fraction(match[2])):
        raise UnknownValueError(item.line_of(key), "its value is computed by a lambda")
    if match[1] in "*/":
        factor = number if match[1] == "*" else 1 / number
        return scale * factor, offset * factor
    return scale, offset + (number if match[1] == "+" else -number)


def _parse_fraction(item: YamlMapping, key: str) -> Fraction:
    return Fraction(str(item.number(key) or 0))


def _parse_seconds(text: Any) -> float | None:
    match = re.fullmatch(rf"([0-9]*\.?[0-9]+) *({'|'.join(_SECONDS_PER_UNIT)})[a-z]*", str(text))
    return None if match is None else float(match[1]) * _SECONDS_PER_UNIT[match[2]]
