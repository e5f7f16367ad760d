# SPDX-License-Identifier: Apache-2.0
"""Imports `modbus.json`, the configuration of the ThingsBoard IoT Gateway's Modbus connector.

The semantics follow the connector's documentation and the behavior of gateway release 3.8.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.importing.configured_devices import Collected, distinct_names
from heliograph.modboss.importing.foreign_yaml import YamlList, YamlMapping, read_yaml
from heliograph.modboss.transports import RtuOverTcp, Serial, Tcp, Tls, Udp, full_url

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from heliograph.modboss.importing.configured_devices import ConfiguredDevice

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
_SERIAL_FRAMINGS: Final = {"rtu", "ascii"}


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return the devices that the connector reads."""
    if not _SIGNATURE.search(text):
        return None
    # JSON is valid YAML except for tabs, which JSON only allows as whitespace.
    tree = read_yaml(text.replace("\t", " "), path)
    if not isinstance(tree, YamlMapping):
        return None
    tree = tree.get("configurationJson", tree)  # the wrapper used by ThingsBoard's web UI
    master, server = tree.get("master"), tree.get("server")
    shared: dict[str, Any] = {}
    if isinstance(
        server, YamlMapping
    ):  # the legacy format, in which each value has its own byte order
        shared = {"byteOrder": None, "wordOrder": None, **server}
        slaves = server.get("devices")
    else:
        slaves = master.get("slaves") if isinstance(master, YamlMapping) else None
    if not isinstance(slaves, YamlList):
        return None
    return [_build_device(each, shared) for each in slaves if isinstance(each, YamlMapping)]


def _get_items(table: YamlMapping, key: str) -> list[YamlMapping]:
    found = table.get(key)
    return (
        [each for each in found if isinstance(each, YamlMapping)]
        if isinstance(found, YamlList)
        else []
    )


def _build_device(slave: YamlMapping, shared: dict[str, Any]) -> ConfiguredDevice:
    """Build the device for one slave. In the legacy format, `shared` holds the server's keys."""
    settings = {**shared, **{key: each for key, each in slave.items() if each or key not in shared}}
    device = Collected(str(slave.get("deviceName", "modbus")))
    device.set_unit_id(slave.line_of("unitId"), slave.get("unitId"))
    try:
        device.address = _transport_url(settings)
    except (TypeError, ValueError) as error:
        device.remarks.append(f"line {slave.line}: {error}")
    if settings.get("tls"):
        device.remarks.append(f"line {slave.line}: name the certificates of TLS in the address")
    if isinstance(delay_ms := settings.get("delayBetweenRequestsMs"), int):
        device.set_timing(spacing=delay_ms / 1000)
    period = (
        settings.get("pollPeriod") or settings.get("timeseriesPollPeriod") or _DEFAULT_PERIOD_MS
    )
    interval_s = period / 1000 if isinstance(period, int) else None
    values = [
        (section, value)
        for section in ("attributes", "timeseries")
        for value in _get_items(slave, section)
    ]
    names = distinct_names([(section, str(value.get("tag"))) for section, value in values])
    for name, (_, value) in zip(names, values, strict=True):
        line = value.line_of("tag")
        try:
            for mapping in _iter_mappings(name, value, settings):
                device.take(line, mapping, interval_s)
        except ValueError as error:
            device.skip_item(line, name, str(error))
        for key in ("byteOrder", "wordOrder"):
            override = value.get(key)
            if override and str(override).upper() != (used := _parse_order(key, value, settings)):
                device.remarks.append(
                    f"line {value.line_of(key)}: {name} has the {key} {override}, "
                    f"but release 3.8 of the gateway uses the device's {used}"
                )
    for key in [key for key in _CONVERTERS if slave.get(key)]:
        reason = "values are decoded as by the default converter, not by this class"
        device.skip_item(slave.lines[key], f"{key} is {slave[key]}", reason)
    for section in ("attributeUpdates", "rpc"):
        if slave.get(section):
            device.skip_item(slave.lines[section], section, "it writes, and imports are read-only")
    return device.device()


def _parse_order(key: str, value: YamlMapping, settings: dict[str, Any]) -> str:
    return str(settings.get(key, "LITTLE") or value.get(key) or "LITTLE").upper()


def _iter_mappings(
    name: str, value: YamlMapping, settings: dict[str, Any]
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
    known = {**value, "unitId": settings.get("unitId"), "objectsCount": count}
    for key in ("unitId", "functionCode", "type", "objectsCount"):
        name_template = name_template.replace(f"${{{key}}}", str(known.get(key)))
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
        return {"codec": "boolean", "address": value["address"] + min(bit, count - 1)}
    return {"codec": "boolean"} if count == 1 else {"codec": "bits", "count": count}


def _register_options(value: YamlMapping, count: int, settings: dict[str, Any]) -> dict[str, Any]:
    """Return the options of registers."""
    type_name = str(value.get("type")).lower()
    if type_name in _UNORDERED_TYPES:  # unaffected by word and byte order
        return {"codec": _UNORDERED_TYPES[type_name], "count": count}
    if type_name in _BY_COUNT:
        type_name = f"{16 * count}{_BY_COUNT[type_name]}"
    found = _SIZED.fullmatch(type_name)
    if found is None:
        if type_name in {"bit", "bits"}:
            raise ValueError(
                "the gateway starts at bit 8 of a register; write `bit: 0` if you mean bit 0"
            )
        raise ValueError(f"the type {type_name}")
    size, kind = int(found[1]), found[2]
    if size > 16 * count:
        raise ValueError(f"{type_name} does not fit {count} registers, which the gateway reads")
    options: dict[str, Any] = {"codec": f"{kind}{size}"}
    if size > 16 and _parse_order("wordOrder", value, settings) == "LITTLE":
        options["word_order"] = "little"
    if (
        size == 8 or _parse_order("byteOrder", value, settings) == "LITTLE"
    ):  # 8 bits use the high byte
        options["byte_order"] = "little"
    if divider := float(str(value.get("divider") or 0)):
        options["scale"] = 1 / divider
    elif multiplier := value.get("multiplier"):
        options["scale"] = multiplier
    if variants := value.get("variants"):
        if "scale" in options or kind == "float":
            raise ValueError("variants of a number with decimals")
        options |= {
            "enum": {int(number): str(each) for number, each in variants.items()},
            "unlisted": "number",
        }
    return options


def _transport_url(settings: dict[str, Any]) -> str:
    """Return the device's transport URL."""
    kind, framing = settings.get("type") or "tcp", str(settings.get("method")).lower()
    host, port = str(settings.get("host")), settings.get("port")
    if kind == "serial":
        names = ("baudrate", "bytesize", "parity", "stopbits")
        explicit_options: dict[str, Any] = {
            key: settings[key] for key in names if settings.get(key)
        }
        framed: Any = {"framing": "ascii"} if framing == "ascii" else {}
        return full_url(Serial(str(port), **explicit_options, **framed))
    if kind == "udp":
        return full_url(Udp(host, port or 502))
    if kind == "tls":
        return full_url(Tls(host, port or 802))
    if framing in _SERIAL_FRAMINGS:
        return full_url(RtuOverTcp(host, port or 502, framing=framing))  # type: ignore[arg-type]
    return full_url(Tcp(host, port or 502))
