# SPDX-License-Identifier: Apache-2.0
"""Imports the `modbus` section of a Home Assistant configuration.

Reference: https://www.home-assistant.io/integrations/modbus/
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from heliograph._tools.importers.configured_devices import (
    Collected,
    ConfiguredDevice,
    seconds_from,
)
from heliograph._tools.importers.entity_classes import class_options
from heliograph._tools.importers.foreign_yaml import (
    Tagged,
    UnknownValueError,
    YamlList,
    YamlMapping,
    read_yaml,
)
from heliograph._tools.importers.sheets import TableError
from heliograph.modboss._transports import RtuOverTcp, Serial, Tcp, Transport, Udp

_DEFAULT_INTERVAL_S: Final = 15
"""The polling interval of an entity without a `scan_interval`."""
_SIGNATURE: Final = re.compile(
    r"\b(?:(?:modbus|input_type|data_type|write_type) *:|type: +(?:tcp|udp|rtuovertcp|serial)\b)"
    "|!include "
)
_DEFAULT_SERIAL_SPACING_S: Final = 0.03
"""The delay between requests on a serial line without `message_wait_milliseconds`."""
_NETWORK_TRANSPORTS: Final = {"tcp": Tcp, "udp": Udp, "rtuovertcp": RtuOverTcp}
_MAX_DEPTH: Final = 4
"""Maximum depth of the section: `homeassistant`, `packages`, the package name, `modbus`."""
_MAX_READ_BITS: Final = 2000
_MAX_READ_BYTES: Final = 250
"""The limits of a single Modbus read request."""
_OBJECT_TYPES: Final = {
    "coil": "coil",
    "coils": "coil",
    "discrete_input": "discrete_input",
    "holding": "holding_register",
    "holdings": "holding_register",
    "input": "input_register",
}
_SWAPS: Final = {
    "byte": {"byte_order": "little"},
    "word": {"word_order": "little"},
    "word_byte": {"word_order": "little", "byte_order": "little"},
}
_STRUCT_CODECS: Final = {
    "b": "int8", "h": "int16", "i": "int32", "l": "int32", "q": "int64",
    "B": "uint8", "H": "uint16", "I": "uint32", "L": "uint32", "Q": "uint64",
    "e": "float16", "f": "float32", "d": "float64",
}  # fmt: skip
"""`struct` format character -> codec."""
_UNSUPPORTED_KEYS: Final = {
    "min_value": "lower values are not raised to it",
    "max_value": "higher values are not lowered to it",
    "zero_suppress": "values near 0 stay as they are",
}
"""Unsupported keys that modify values, and the effect of dropping them."""
# Keys that only affect the display, writes, or error handling, which the gateway does itself.
_IRRELEVANT_HUB_KEYS: Final = {"retries", "retry_on_empty", "close_comm_on_error"}
_IRRELEVANT_ENTITY_KEYS: Final = {
    "unique_id", "icon", "precision", "lazy_error_count",
    "write_type", "write_registers", "target_temp_write_registers", "command_on", "command_off",
    "min_temp", "max_temp", "temp_step",
}  # fmt: skip


class _Part(NamedTuple):
    """One of an entity's values."""

    number: int
    """The zero-based position among the entity's values."""
    register_offset: int
    codec_options: dict[str, Any]


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return a file's devices, or None if it is not a Home Assistant Modbus configuration."""
    if path.suffix.lower() not in {".yaml", ".yml"} or _SIGNATURE.search(text) is None:
        return None
    tree = read_yaml(text, path)
    devices = [device for hub in _iter_hubs(tree, path) for device in _Hub(hub).devices()]
    for device in devices[:1]:
        for line, item, reason in _skipped_sections(tree):
            device.skip_item(line, item, reason)
    return [device.device() for device in devices] or None


def _skipped_sections(tree: Any) -> Iterator[tuple[int, str, str]]:
    """Yield included hubs and templates, which often scale or sum values but aren't imported."""
    hubs = tree.entries("modbus") if isinstance(tree, YamlMapping) else tree
    if isinstance(hubs, list):
        yield from ((hub.line, str(hub), hub.problem) for hub in hubs if isinstance(hub, Tagged))
    reason = "Home Assistant computes these from other values"
    if not isinstance(tree, YamlMapping):
        return
    for key, configured in tree.items():
        if key == "template":
            yield tree.line_of(key), "templates", reason
        elif key == "packages" and isinstance(configured, Tagged):
            yield configured.line, f"packages is {configured}", configured.problem
        elif key == "packages" and isinstance(configured, YamlMapping):
            for package in configured.values():
                yield from _skipped_sections([package] if isinstance(package, Tagged) else package)
        elif key == "homeassistant":
            yield from _skipped_sections(configured)
        elif key.endswith("sensor") and isinstance(configured, YamlList):
            for entry in configured:
                if isinstance(entry, YamlMapping) and entry.get("platform") == "template":
                    yield entry.line, "templates", reason


def _iter_hubs(node: Any, path: Path, depth: int = 0) -> Iterator[YamlMapping]:
    """Yield the hubs in a full configuration, a package, or an included file."""
    if isinstance(node, YamlList):
        tables = [entry for entry in node if isinstance(entry, YamlMapping)]
        if any(map(_is_entity, tables)):  # the target of `sensors: !include sensors.yaml`
            yield _as_hub(tables)
        else:
            yield from filter(_is_hub, tables)
    elif isinstance(node, YamlMapping) and _is_hub(node):
        yield node
    elif isinstance(node, YamlMapping) and depth < _MAX_DEPTH:
        for key, child in node.items():
            if key == "modbus" and isinstance(child, Tagged):
                text = f"{path}, line {node.line_of(key)}: modbus is {child}: {child.problem}"
                raise TableError(text)
            if isinstance(child, YamlMapping) or key.partition(" ")[0] == "modbus":
                yield from _iter_hubs(child, path, depth + 1)


def _is_hub(table: YamlMapping) -> bool:
    entries = [entry for key in _READERS for entry in table.entries(key)]
    if "type" in table:
        return any(isinstance(entry, YamlMapping | Tagged) for entry in entries)
    return any(isinstance(entry, YamlMapping) and _is_entity(entry) for entry in entries)


def _is_entity(table: YamlMapping) -> bool:
    return {"name", "address"} <= table.keys() and bool(
        table.keys() & {"input_type", "data_type", "write_type", "slave", "device_address"}
    )


def _as_hub(entities: list[YamlMapping]) -> YamlMapping:
    hub = YamlMapping(1)
    for entity in entities:
        bits = entity.get("input_type") in {"coil", "discrete_input"}
        kind = "switches" if "write_type" in entity else "binary_sensors" if bits else "sensors"
        hub.setdefault(kind, YamlList()).append(entity)
    return hub


class _Hub:
    """One Modbus connection and its devices, one per unit ID."""

    def __init__(self, hub: YamlMapping) -> None:
        self._hub = hub
        self._units: dict[int | str, Collected] = {}

    def devices(self) -> list[Collected]:
        name = str(self._hub.get("name", "modbus"))
        skipped = []
        for key, reader in _READERS.items():
            for entity in self._hub.entries(key):
                if isinstance(entity, YamlMapping):
                    self._read(entity, reader)
                elif isinstance(entity, Tagged):
                    skipped.append((entity.line, f"{key} has {entity}", entity.problem))
                else:
                    skipped.append((self._hub.line_of(key), f"{key} has {entity}", "not an entity"))
        for line, item, reason in skipped:
            self._device_for_unit(next(iter(self._units), 1)).skip_item(line, item, reason)
        for unit, device in self._units.items():
            device.name = name if len(self._units) == 1 else f"{name} {unit}"
            if isinstance(unit, int):
                device.set_unit_id(self._hub.line, unit)
            self._set_connection(device)
            device.report_unused(self._hub, _IRRELEVANT_HUB_KEYS)
        return [*self._units.values()]

    def _device_for_unit(self, unit: int | str) -> Collected:
        return self._units.setdefault(unit, Collected("", has_display_names=True))

    def _read(self, entity: YamlMapping, reader: Callable[[YamlMapping, Collected], None]) -> None:
        key = "slave" if entity.get("slave") is not None else "device_address"
        try:
            number = entity.integer(key)
            device = self._device_for_unit(1 if number is None else number)
        except UnknownValueError as error:
            unit = re.sub(r"^!\w+ ", "", str(entity[key]))
            device = self._device_for_unit(unit)
            device.ask_for("unit", error.line, f"{error}; add the unit, or pass --unit")
        try:
            if entity.get("name") is None:
                raise UnknownValueError(entity.line, "it has no name")
            if "<<" in entity:
                text = f"part of it is in another file: {entity['<<']}"
                raise UnknownValueError(entity.line_of("<<"), text)
            reader(entity, device)
            device.report_unused(entity, _IRRELEVANT_ENTITY_KEYS)
        except UnknownValueError as error:
            device.skip_item(error.line, str(entity.get("name")), str(error))

    def _set_connection(self, device: Collected) -> None:
        """Copy the hub's address, timeout and delays to one of its devices."""
        hub = self._hub
        kind = self._hub.get("type", "tcp")
        if kind == "serial" or "host" in hub:
            line = hub.line_of("port" if kind == "serial" else "host")
            device.set_address(line, self._transport)
        if device.address is None and kind in ("udp", "rtuovertcp"):
            reason = f"the address must start with {'udp' if kind == 'udp' else 'rtu+tcp'}://"
            device.skip_item(hub.line_of("type"), f"type is {kind}", reason)
        device.copy_timing("timeout", hub, "timeout", seconds_from)
        device.copy_timing("connect_delay", hub, "delay", seconds_from)
        from_ms = partial(seconds_from, per_second=1000)
        device.copy_timing("spacing", hub, "message_wait_milliseconds", from_ms)
        if kind == "serial" and "message_wait_milliseconds" not in hub:
            device.set_timing("spacing", _DEFAULT_SERIAL_SPACING_S)

    def _transport(self) -> Transport:
        """Return the hub's transport. Raise ValueError if it is invalid or not in the file."""
        hub = self._hub
        fix = "add the address, or pass a URL"
        kind = str(hub.get("type", "tcp"))
        port = hub.get("port")
        if kind == "serial":
            if not isinstance(port, str):
                raise ValueError(f"the port is {port or 'empty'}; {fix}")
            keys = ("baudrate", "bytesize", "stopbits")
            options: dict[str, Any] = {key: hub.integer(key) for key in keys if key in hub}
            return Serial(port, hub.get("method", "rtu"), parity=hub.get("parity", "N"), **options)
        if kind not in _NETWORK_TRANSPORTS:
            raise ValueError(f"the type is {kind}; {fix}")
        host = hub.get("host")
        if not host or isinstance(host, Tagged) or isinstance(port, Tagged):
            endpoint = f"{host}:{port or 502}" if host else "empty"
            raise ValueError(f"the host is {endpoint}; {fix}")
        transport: Transport = _NETWORK_TRANSPORTS[kind](str(host), hub.integer("port") or 502)
        return transport


def _import_sensor(entity: YamlMapping, device: Collected) -> None:
    """Import a sensor and the virtual sensors that follow it."""
    name = str(entity["name"])
    line = entity.line
    options: dict[str, Any] = {**_scaling_options(entity, "scale", "offset")}
    if unit := entity.get("unit_of_measurement"):
        options["unit"] = str(unit)
    for key, reason in _UNSUPPORTED_KEYS.items():
        if entity.get(key) is not None:
            device.skip_item(entity.line_of(key), f"{name}: {key}", reason)
    classes = class_options(entity, name, device)
    for part in _iter_value_parts(entity):
        codec = part.codec_options["codec"]
        mapping = {
            "name": f"{name} {part.number}" if part.number else name,
            "type": _entity_object_type(entity, "input_type", "holding"),
            "address": _entity_address(entity) + part.register_offset,
            **part.codec_options,
            **({} if codec == "text" else options),
            **classes,
        }
        if codec != "text" and (missing := _missing_sentinels(entity, codec, name, device)):
            mapping["missing"] = missing
        device.take(line, mapping, _scan_interval(entity))


def _iter_value_parts(entity: YamlMapping) -> Iterator[_Part]:
    """Yield an entity's value and those of its virtual sensors, or the numbers of its structure."""
    kind = str(entity.get("data_type", "int16"))
    count = entity.integer("count")
    swap = entity.get("swap")
    if swap not in (None, "none", *_SWAPS):
        raise UnknownValueError(entity.line_of("swap"), f"swap is {swap}, which is not recognized")
    order = _SWAPS.get(str(swap), {})
    if kind == "custom":
        yield from _split_structure(entity, count or 1, order)
        return
    if kind == "string":
        codec = {"codec": "text", "count": count or 1}
        if "byte_order" in order:
            codec["byte_order"] = "little"
        yield _Part(0, 0, codec)
        return
    if kind in {"int", "uint", "float"}:  # the syntax of 2021
        kind = f"{kind}{16 * (count or 1)}"
    if kind not in _STRUCT_CODECS.values() or kind.endswith("int8"):
        text = f"data_type is {kind}, which is not recognized"
        raise UnknownValueError(entity.line_of("data_type"), text)
    size = int(kind.lstrip("uintfloa")) // 16
    if count not in {None, size}:
        text = f"count is {count}, and {kind} has {size}"
        raise UnknownValueError(entity.line_of("count"), text)
    if size == 1:
        order = {key: value for key, value in order.items() if key != "word_order"}
    for number in range(_virtual_count(entity) + 1):
        yield _Part(number, number * size, {"codec": kind, **order})


def _split_structure(entity: YamlMapping, count: int, order: dict[str, str]) -> Iterator[_Part]:
    """Split a custom `structure` into one value per number."""
    text = str(entity.get("structure", ""))
    line = entity.line_of("structure")
    match = re.fullmatch(r"([@=<>!]?)((?:\s*[0-9]*[A-Za-z?])+)\s*", text)
    if match is None:
        raise UnknownValueError(
            line, f"structure is {text!r}, which is not a valid `struct` format"
        )
    sign = match[1] or "@"
    is_little_endian = sign not in {">", "!"}  # Home Assistant hosts are little-endian
    offset = 0
    parts = []
    for times, code in re.findall(r"([0-9]*)([A-Za-z?])", match[2]):
        size = struct.calcsize(f"={code}") if code in {*_STRUCT_CODECS, "x"} else 0
        if (
            not size
            or int(times or 1) > _MAX_READ_BYTES
            or (sign == "@" and size > 1 and len(match[2].strip()) > 1)
        ):
            raise UnknownValueError(
                line, f"structure is {text!r}, which device files don't support"
            )
        for _ in range(int(times or 1)):
            if code != "x":
                parts.append((offset, size, _STRUCT_CODECS[code]))
            offset += size
    if offset != 2 * count:
        text = f"structure is {text!r}, which has {offset} bytes, and count is {count}"
        raise UnknownValueError(line, text)
    if order and [size for _, size, _ in parts] != [offset]:
        raise UnknownValueError(entity.line_of("swap"), "swap moves the parts of a structure")
    for number, (start, size, codec) in enumerate(parts):
        if size > 1 and start % 2:
            raise UnknownValueError(
                line, f"structure is {text!r}: a value starts in the middle of a register"
            )
        mapping_options = {"codec": codec}
        # Byte order doesn't move single bytes: the first is always the register's high byte.
        if size == 1:
            mapping_options |= {"byte_order": "little"} if start % 2 == 0 else {}
        else:
            for key in ("word_order", "byte_order"):
                if is_little_endian != (key in order) and (key == "byte_order" or size > 2):
                    mapping_options[key] = "little"
        yield _Part(number, start // 2, mapping_options)


def _missing_sentinels(entity: YamlMapping, codec: str, name: str, device: Collected) -> list[int]:
    """Return the sentinels for a missing value.

    Home Assistant compares the decoded, signed number with both `nan_value` and its negation.
    """
    missing = entity.integer("nan_value")
    if missing is None:
        return []
    if codec.startswith("float"):
        return [missing, -missing]
    bits = int(codec.lstrip("uint"))
    minimum, maximum = (
        (0, 2**bits - 1) if codec[0] == "u" else (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1)
    )
    sentinels = [
        number for number in dict.fromkeys((missing, -missing)) if minimum <= number <= maximum
    ]
    if not sentinels:
        text = (
            f"line {entity.line_of('nan_value')}: {name}: nan_value is {missing}, which {codec} "
            "never has; if the device uses it as a sentinel, add `missing` to the device file"
        )
        device.remarks.append(text)
    return sentinels


def _import_binary_sensor(entity: YamlMapping, device: Collected) -> None:
    """Import a binary sensor and its virtual sensors. For a register, the lowest bit is used."""
    kind = _entity_object_type(entity, "input_type", "coil")
    codec = {"bit": 0} if kind.endswith("register") else {"codec": "boolean"}
    classes = class_options(entity, str(entity["name"]), device)
    for number in range(_virtual_count(entity) + 1):
        name = f"{entity['name']} {number}" if number else str(entity["name"])
        address = _entity_address(entity) + number
        mapping = {"name": name, "type": kind, "address": address, **codec, **classes}
        device.take(entity.line, mapping, _scan_interval(entity))


def _import_switch(entity: YamlMapping, device: Collected) -> None:
    """Import the state of a switch, light or fan, provided that Home Assistant reads it back."""
    name = str(entity["name"])
    for key in ("brightness_address", "color_temp_address"):
        if entity.get(key) is not None:
            device.skip_item(entity.line_of(key), f"{name}: {key}", "it is write-only")
    if "verify" not in entity:
        raise UnknownValueError(entity.line, "it is write-only, and imports are read-only")
    verify = (
        entity["verify"] if isinstance(entity["verify"], YamlMapping) else YamlMapping(entity.line)
    )
    kind = (
        _entity_object_type(verify, "input_type", "")
        if "input_type" in verify
        else _entity_object_type(entity, "write_type", "holding")
    )
    states: dict[Any, str] = {}
    for state, key, default in (("off", "command_off", 0), ("on", "command_on", 1)):
        configured = verify.get(f"state_{state}", entity.get(key, default))
        states |= dict.fromkeys(_parse_state_codes(configured, entity.line), state)
    address = verify.integer("address")
    write_address = _entity_address(entity)
    mapping = {
        "name": name,
        "type": kind,
        "address": write_address if address is None else address,
    }
    device.report_unused(verify, {"delay"})  # the delay between a write and its verification
    if kind.endswith("register"):
        mapping |= {"codec": "uint16", "enum": states, "unlisted": "number"}
    else:  # Home Assistant reports the bit itself, whatever the commands and states are
        mapping["codec"] = "boolean"
    mapping |= class_options(entity, name, device)
    device.take(entity.line, mapping, _scan_interval(entity))


def _import_climate(entity: YamlMapping, device: Collected) -> None:
    """Import a thermostat's temperatures and modes."""
    name = str(entity["name"])
    target = entity.get("target_temp_register")
    first_part, *_ = _iter_value_parts(entity)
    codec = first_part.codec_options
    if isinstance(target, YamlList) and all(register == target[0] for register in target):
        target = target[0] if target else None
    for suffix, kind, address in (
        ("current", _entity_object_type(entity, "input_type", "holding"), _entity_address(entity)),
        ("target", "holding_register", target),
    ):
        options = _scaling_options(entity, "scale", "offset")
        for key, value in _scaling_options(
            entity, f"{suffix}_temp_scale", f"{suffix}_temp_offset"
        ).items():
            options[key.rpartition("_")[2]] = value
        if not isinstance(address, int):
            line = entity.line_of("target_temp_register")
            device.skip_item(line, f"{name} target", "its register depends on the mode")
            continue
        unit = "[degF]" if entity.get("temperature_unit") == "F" else "Cel"
        mapping_options = {"name": f"{name} {suffix}", "type": kind, "address": address, **codec}
        mapping_options |= {**options, "unit": unit, "quantity": "temperature"}
        mapping_options["kind"] = "setting" if suffix == "target" else "measurement"
        device.take(entity.line, mapping_options, _scan_interval(entity))
    for key in entity:
        if re.fullmatch("(hvac_mode|hvac_action|fan_mode|swing_mode)_register", key):
            _import_states(entity[key], f"{name} {key.removesuffix('_register')}", entity, device)
        elif key in {"hvac_onoff_register", "hvac_onoff_coil"} and entity[key] is not None:
            reason = "it overrides the mode, which device files don't support"
            device.skip_item(entity.line_of(key), f"{name}: {key}", reason)


def _import_states(states: Any, name: str, entity: YamlMapping, device: Collected) -> None:
    if not isinstance(states, YamlMapping) or not isinstance(
        values := states.get("values"), YamlMapping
    ):
        device.skip_item(entity.line, name, "it has no `values`")
        return
    address = states.get("address")
    enum: dict[Any, str] = {}
    for key, numbers in values.items():
        state = re.sub("^(swing_mode_state|state_fan(?!_only)|state|action)_", "", key)
        enum |= dict.fromkeys(_parse_state_codes(numbers, values.line_of(key)), state)
    mapping = {
        "name": name,
        "type": _entity_object_type(states, "input_type", "holding"),
        "address": next(iter(address), None) if isinstance(address, YamlList) else address,
        "codec": "uint16",
        "enum": enum,
        "unlisted": "number",
    }
    device.take(states.line, mapping, _scan_interval(entity))
    device.report_unused(states, _IRRELEVANT_ENTITY_KEYS)


def _import_cover(entity: YamlMapping, device: Collected) -> None:
    """Import the state of a cover."""
    kind = _entity_object_type(entity, "input_type", "holding")
    address = _entity_address(entity)
    if status := entity.integer("status_register"):
        kind = _entity_object_type(entity, "status_register_type", "holding")
        address = status
    mapping = {"name": str(entity["name"]), "type": kind, "address": address}
    if kind.endswith("register"):
        states = {"closed": 0, "open": 1, "opening": 2, "closing": 3}
        enum = {
            number: state
            for state, default in states.items()
            for number in _parse_state_codes(entity.get(f"state_{state}", default), entity.line)
        }
        mapping |= {"codec": "uint16", "enum": enum, "unlisted": "number"}
    else:
        mapping |= {"codec": "boolean", **class_options(entity, str(entity["name"]), device)}
    device.take(entity.line, mapping, _scan_interval(entity))


def _virtual_count(entity: YamlMapping) -> int:
    """Return the number of virtual entities that follow with the same options."""
    for key in ("slave_count", "virtual_count"):
        if virtual_count := entity.integer(key):
            if virtual_count > _MAX_READ_BITS:
                text = f"{key} is {virtual_count}, and a request has at most {_MAX_READ_BITS} bits"
                raise UnknownValueError(entity.line_of(key), text)
            return virtual_count
    return 0


def _parse_state_codes(configured: Any, line: int) -> list[int]:
    """Return the numeric codes of a state, which are given as one number or a list."""
    numbers = configured if isinstance(configured, YamlList) else [configured]
    if not all(isinstance(number, int) for number in numbers):
        raise UnknownValueError(line, "one of its states is not a number")
    return numbers


def _entity_address(entity: YamlMapping) -> int:
    address = entity.integer("address")
    if address is None:
        raise UnknownValueError(entity.line, "it has no address")
    return address


def _entity_object_type(entity: YamlMapping, key: str, default: str) -> str:
    kind = _OBJECT_TYPES.get(str(entity.get(key, default)))
    if kind is None:
        text = f"{key} is {entity[key]}, which is not recognized"
        raise UnknownValueError(entity.line_of(key), text)
    return kind


def _scaling_options(entity: YamlMapping, *keys: str) -> dict[str, float]:
    """Return the scales and offsets among `keys`, omitting scales of 1 and offsets of 0."""
    numbers = {key: entity.number(key) for key in keys}
    return {
        key: int(value) if value == int(value) else value
        for key, value in numbers.items()
        if value is not None and value != (1 if key.endswith("scale") else 0)
    }


def _scan_interval(entity: YamlMapping) -> float | None:
    """Return the polling interval in seconds. An interval of 0 means only once, at startup."""
    seconds = entity.integer("scan_interval")
    return _DEFAULT_INTERVAL_S if seconds is None else seconds or math.inf


_READERS: Final[dict[str, Callable[[YamlMapping, Collected], None]]] = {
    "sensors": _import_sensor,
    "binary_sensors": _import_binary_sensor,
    "climates": _import_climate,
    "covers": _import_cover,
    "fans": _import_switch,
    "lights": _import_switch,
    "switches": _import_switch,
}
