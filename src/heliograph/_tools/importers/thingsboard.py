# SPDX-License-Identifier: Apache-2.0
"""Imports `modbus.json`, the configuration of the ThingsBoard IoT Gateway's Modbus connector.

The semantics follow the connector's documentation and the behavior of gateway release 3.8.
"""

from __future__ import annotations

import math
import re
from collections import ChainMap
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from heliograph._tools.importers.configured_devices import (
    Collected,
    ConfiguredDevice,
    distinct_names,
    seconds_from,
)
from heliograph._tools.importers.foreign_yaml import YamlList, YamlMapping, read_yaml
from heliograph.modboss._transports import RtuOverTcp, Serial, Tcp, Tls, Transport, Udp

_SIGNATURE: Final = re.compile(r'"(?:slaves|devices)"\s*:')
_TYPES: Final = {1: "coil", 2: "discrete_input", 3: "holding_register", 4: "input_register"}
"""Read function code -> object type."""
_SIZED: Final = re.compile("(8|16|32|64)(int|uint|float)")
_BY_COUNT: Final = {
    **dict.fromkeys(("int", "long", "integer"), "int"),
    "uint": "uint",
    **dict.fromkeys(("double", "float"), "float"),
}
"""Types whose bit width is determined by the register count."""
_UNORDERED_TYPES: Final = {"string": "text", "bytes": "bytes"}
_CONVERTERS: Final = ("converter", "uplink_converter")
"""Keys that name a custom class, which replaces the gateway's decoder."""
_DEFAULT_PERIOD_MS: Final = 5000
"""The polling period if the file doesn't specify one."""
_MAX_ADDRESS: Final = 65_535
_SERIAL_FRAMINGS: Final[dict[str, Any]] = {"rtu": "rtu", "ascii": "ascii"}
# Keys that only affect reporting to ThingsBoard, or error handling, which the gateway does itself.
_IRRELEVANT_KEYS: Final = {
    "name", "deviceType", "sendDataOnlyOnChange", "reportStrategy", "sendDataToThingsBoard",
    "retries", "retryOnEmpty", "retryOnInvalid", "connectAttemptTimeMs", "connectAttemptCount",
    "waitAfterFailedAttemptsMs", "strict",
}  # fmt: skip


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return the devices that the connector reads."""
    if not _SIGNATURE.search(text):
        return None
    # JSON is valid YAML except for tabs, which JSON only allows as whitespace.
    tree = read_yaml(text.replace("\t", " "), path)
    if not isinstance(tree, YamlMapping):
        return None
    tree = tree.get("configurationJson", tree)  # the wrapper used by ThingsBoard's web UI
    master = tree.get("master")
    server = tree.get("server")
    is_legacy = isinstance(server, YamlMapping)
    parent, key = (server, "devices") if is_legacy else (master, "slaves")
    if not isinstance(parent, YamlMapping) or not isinstance(parent.get(key), YamlList):
        return None
    return [_build_device(slave, parent, is_legacy=is_legacy) for slave in parent.tables(key)]


def _build_device(slave: YamlMapping, parent: YamlMapping, *, is_legacy: bool) -> ConfiguredDevice:
    """Build the device for one slave. In the legacy format, it inherits the keys of `parent`."""
    settings: ChainMap[str, Any] = ChainMap(slave)
    if is_legacy:  # each value has its own byte order, unless the device or the server has one
        for key in [key for key, value in slave.items() if not value and key in parent]:
            del slave[key]
        settings.maps += [parent, {"byteOrder": None, "wordOrder": None}]
    device = Collected(str(slave.get("deviceName", "modbus")))
    device.set_unit_id(slave.line_of("unitId"), slave.get("unitId"))
    device.set_address(slave.line, partial(_build_transport, settings))
    if settings.get("tls"):
        device.remarks.append(f"line {slave.line}: name the certificates of TLS in the address")
    from_ms = partial(seconds_from, per_second=1000)
    for table in (slave, parent) if is_legacy else (slave,):
        device.copy_timing("timeout", table, "timeout", seconds_from)
        device.copy_timing("spacing", table, "delayBetweenRequestsMs", from_ms)
    key = "pollPeriod" if settings.get("pollPeriod") else "timeseriesPollPeriod"
    interval_s = from_ms(settings.get(key) or _DEFAULT_PERIOD_MS)
    if interval_s is None or not 0 < interval_s < math.inf:
        device.skip_item(slave.line_of(key), f"{key} is {settings[key]}", "it is not a duration")
        interval_s = None
    values = [
        (section, value)
        for section in ("attributes", "timeseries")
        for value in slave.tables(section)
    ]
    names = distinct_names([(section, str(value.get("tag"))) for section, value in values])
    for name, (_, value) in zip(names, values, strict=True):
        line = value.line_of("tag")
        try:
            for mapping in _iter_mappings(name, value, settings):
                device.take(line, mapping, interval_s)
        except ValueError as error:
            device.skip_item(line, name, str(error))
            continue
        for key in ("byteOrder", "wordOrder"):
            override = value.get(key)
            if override and str(override).upper() != (used := _parse_order(key, value, settings)):
                device.remarks.append(
                    f"line {value.line_of(key)}: {name} has the {key} {override}, "
                    f"but release 3.8 of the gateway uses the device's {used}"
                )
        device.report_unused(value, _IRRELEVANT_KEYS)
    for key in [key for key in _CONVERTERS if slave.get(key)]:
        reason = "values are decoded as by the default converter, not by this class"
        device.skip_item(slave.lines[key], f"{key} is {slave[key]}", reason)
    for section in ("attributeUpdates", "rpc"):
        if slave.get(section):
            device.skip_item(slave.lines[section], section, "it writes, and imports are read-only")
    for table in (slave, parent):
        device.report_unused(table, {*_IRRELEVANT_KEYS, "byteOrder", "wordOrder"})
    return device.device()


def _parse_order(key: str, value: YamlMapping, settings: Mapping[str, Any]) -> str:
    return str(settings.get(key, "LITTLE") or value.get(key) or "LITTLE").upper()


def _iter_mappings(
    name: str, value: YamlMapping, settings: Mapping[str, Any]
) -> Iterator[dict[str, Any]]:
    """Yield one mapping, or one per address in a range. Raise ValueError if it is unsupported."""
    function = value.get("functionCode")
    if not isinstance(function, int) or function not in _TYPES:
        raise ValueError(f"function code {function} is not a read")
    count = value.get("objectsCount", value.get("registersCount", value.get("registerCount", 1)))
    if not isinstance(count, int) or count < 1:
        raise ValueError(f"the count {count!r}")
    mapping = {"name": name, "type": _TYPES[function], "address": value.get("address")}
    if function in {1, 2}:
        mapping |= _bit_options(value, count)
    else:
        mapping |= _register_options(value, count, settings)
    addresses = re.fullmatch(r"(\d+)-(\d+)", str(mapping["address"]))
    if addresses is None:
        yield mapping
        return
    name_template = name if "${address}" in name else f"{name}_${{address}}"
    placeholders = {**value, "unitId": settings.get("unitId"), "objectsCount": count}
    for key in ("unitId", "functionCode", "type", "objectsCount"):
        name_template = name_template.replace(f"${{{key}}}", str(placeholders.get(key)))
    for address in range(int(addresses[1]), min(int(addresses[2]), _MAX_ADDRESS) + 1, count):
        yield {
            **mapping,
            "name": name_template.replace("${address}", str(address)),
            "address": address,
        }


def _bit_options(value: YamlMapping, count: int) -> dict[str, Any]:
    """Return the options of coils and discrete inputs."""
    if value.get("type") not in ("bit", "bits"):
        raise ValueError(f"the type {value.get('type')} of single bits")
    if (bit := value.get("bit")) is not None:
        address = value.get("address")
        if not (isinstance(address, int) and isinstance(bit, int)):
            raise ValueError(f"the bit {bit!r} of the address {address!r}")
        return {"codec": "boolean", "address": address + min(bit, count - 1)}
    return {"codec": "boolean"} if count == 1 else {"codec": "bits", "count": count}


def _register_options(
    value: YamlMapping, count: int, settings: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the options of registers."""
    type_name = str(value.get("type")).lower()
    if type_name in _UNORDERED_TYPES:  # unaffected by word and byte order
        return {"codec": _UNORDERED_TYPES[type_name], "count": count}
    if type_name in _BY_COUNT:
        type_name = f"{16 * count}{_BY_COUNT[type_name]}"
    match = _SIZED.fullmatch(type_name)
    if match is None:
        if type_name in {"bit", "bits"}:
            raise ValueError(
                "the gateway starts at bit 8 of a register; write `bit: 0` if you mean bit 0"
            )
        raise ValueError(f"the type {type_name}")
    size = int(match[1])
    kind = match[2]
    if size > 16 * count:
        raise ValueError(f"{type_name} does not fit {count} registers, which the gateway reads")
    options: dict[str, Any] = {"codec": f"{kind}{size}"}
    if size > 16 and _parse_order("wordOrder", value, settings) == "LITTLE":
        options["word_order"] = "little"
    # An 8-bit value is in the register's high byte.
    if size == 8 or _parse_order("byteOrder", value, settings) == "LITTLE":
        options["byte_order"] = "little"
    if divider := float(str(value.get("divider") or 0)):
        options["scale"] = 1 / divider
    elif multiplier := value.get("multiplier"):
        options["scale"] = multiplier
    if variants := value.get("variants"):
        if "scale" in options or kind == "float":
            raise ValueError("variants of a number with decimals")
        options |= {
            "enum": {int(number): str(label) for number, label in variants.items()},
            "unlisted": "number",
        }
    return options


def _build_transport(settings: Mapping[str, Any]) -> Transport:
    """Return the device's transport. Raise ValueError if it is invalid."""
    kind = str(settings.get("type") or "tcp").lower()
    framing = _SERIAL_FRAMINGS.get(str(settings.get("method")).lower())
    host = str(settings.get("host"))
    port = settings.get("port")
    address_key = "port" if kind == "serial" else "host"
    if not settings.get(address_key):
        raise ValueError(f"the {address_key} is empty; add the address, or pass a URL")
    if kind == "serial":
        names = ("baudrate", "bytesize", "parity", "stopbits")
        explicit_options: dict[str, Any] = {
            key: settings[key] for key in names if settings.get(key)
        }
        return Serial(str(port), framing or "rtu", **explicit_options)
    if kind == "udp":
        return Udp(host, port or 502, framing=framing or "mbap")
    if kind == "tls" and not framing:
        return Tls(host, port or 802)
    if kind != "tcp":
        raise ValueError(f"the type {kind} is not supported with this method; pass a URL")
    return RtuOverTcp(host, port or 502, framing=framing) if framing else Tcp(host, port or 502)
