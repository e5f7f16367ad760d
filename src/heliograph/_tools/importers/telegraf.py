# SPDX-License-Identifier: Apache-2.0
"""Imports Telegraf's `[[inputs.modbus]]` plugin, in all three of its configuration styles.

The keys are described in the plugin's documentation. Unlike in Telegraf, scaled integers keep their
decimals.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from heliograph._tools.importers.configured_devices import (
    Collected,
    ConfiguredDevice,
    distinct_names,
)
from heliograph._tools.importers.foreign_yaml import YamlMapping
from heliograph._tools.importers.go_durations import seconds_in
from heliograph._tools.importers.sheets import TableError
from heliograph._util.files.reading_and_writing import parse_toml
from heliograph.modboss._transports import RtuOverTcp, Serial, Tcp, Transport, redact_password

_LINE_KEY: Final = "line in the file"
_HEADER: Final = r"^[ \t]*\[\[[ \t]*inputs[ \t]*\.[ \t]*modbus\b[^\n]*"
_TOKENS: Final = re.compile(
    # Match strings and comments first, because they may contain braces.
    r'"""(?:\\.|[^\\])*?"""|' + r"'''.*?'''|" + r'"(?:\\.|[^"\\\n])*"|' + r"'[^'\n]*'|#[^\n]*"
    r"|(?P<variable>\$\{[^}\n]*\}|\$\w+)|(?P<table>\{)(?!\s*\})|(?P<header>" + _HEADER + ")",
    re.DOTALL | re.MULTILINE,
)
_PROCESSOR: Final = re.compile(r"\s*\[\[\s*((?:processors|aggregators)\.\w+)\s*\]\]")
_DEFAULT_INTERVAL_S: Final = 10
"""The polling interval if neither the plugin nor `[agent]` specifies one."""
_ORDERS: Final = {
    **dict.fromkeys(("AB", "ABCD", "ABCDEFGH", "MSW-BE", "MSW"), ("big", "big")),
    **dict.fromkeys(("BADC", "BADCFEHG", "MSW-LE"), ("big", "little")),
    **dict.fromkeys(("CDAB", "GHEFCDAB", "LSW-BE"), ("little", "big")),
    **dict.fromkeys(("BA", "DCBA", "HGFEDCBA", "LSW-LE", "LSW"), ("little", "little")),
}
"""Telegraf's byte order name -> (word order, byte order)."""
_STYLES: Final = ("register", "request", "metric")
_SECTIONS: Final = {
    "coils": "coil",
    "discrete_inputs": "discrete_input",
    "holding_registers": "holding_register",
    "input_registers": "input_register",
}
_REGISTERS: Final = {
    "coil": "coil",
    "discrete": "discrete_input",
    "holding": "holding_register",
    "input": "input_register",
}
_FRAMINGS: Final[dict[str, Any]] = {"RTUoverTCP": "rtu", "ASCIIoverTCP": "ascii", "ASCII": "ascii"}
_QUIRKS: Final = {
    "one_request_per_field": "heliograph merges adjacent addresses into one request",
    "read_coils_starting_at_zero": "heliograph starts at the first coil that it needs",
    "string_register_location": "one character per register is read if the other halves are 0",
    "close_connection_after_gather": "the connection stays open; `close_after` would close it",
}
"""Workarounds that have no equivalent heliograph option, and what happens instead."""
# Keys that only affect logging, timestamps, output types, batching or retries, which the gateway
# does itself. `tags` are reported separately.
_IRRELEVANT_KEYS: Final = {
    "name", "alias", "tags", "log_level", "debug_connection", "precision", "collection_jitter",
    "collection_offset", "output", "exclude_register_type_tag", "optimization",
    "optimization_max_register_fill", "busy_retries", "busy_retries_wait",
}  # fmt: skip
_TRUNCATION_NOTE: Final = (
    "Telegraf truncates its decimals, since its type is an integer; heliograph keeps them"
)


@dataclass(frozen=True, slots=True)
class _Field:
    """A field, normalized across the configuration styles."""

    plugin: YamlMapping
    tables: tuple[YamlMapping, ...]
    """The field's own table, and that of its request or metric."""
    line: int
    unit: Any
    path: tuple[str, ...]
    """Qualifiers that distinguish fields with the same name, followed by the name."""
    tags: YamlMapping
    """The table that holds the field's tags, if any."""
    object_type: str
    address: Any
    count: int
    kind: str
    """The data type, as spelled in the `request` and `metric` styles."""
    order: str
    scale: Any
    bit: int
    note: str
    """A note for the user to review, or an empty string."""
    has_consecutive_addresses: bool = True
    is_legacy_float: bool = False
    """Whether it is a `FLOAT32` of the `register` style that has enough registers for a float."""

    def mapping(self) -> dict[str, Any]:
        """Return a mapping's options without its name. Raise ValueError if it is unsupported."""
        mapping: dict[str, Any] = {"type": self.object_type, "address": self.address}
        if self.object_type in {"coil", "discrete_input"}:
            return {**mapping, "codec": "boolean"}
        if not self.has_consecutive_addresses:
            raise ValueError("its addresses are not consecutive, which Telegraf requires")
        if self.is_legacy_float:
            raise ValueError(
                "FLOAT32 is a scaled integer or a float, depending on Telegraf's release; "
                "change it to UFIXED or FLOAT32-IEEE, and import again"
            )
        if self.order not in _ORDERS:
            raise ValueError(f"the byte order {self.order!r} is not valid in Telegraf")
        words, octets = _ORDERS[self.order]
        kind = self.kind.lower()
        if kind in {"int8h", "uint8h"}:  # 8-bit codecs read the high byte if bytes are swapped
            octets = "little" if octets == "big" else "big"
        if kind == "string":
            mapping |= {"count": self.count, "codec": "text"}
        elif kind == "bit":
            mapping["bit"] = self.bit
        else:
            mapping["codec"] = re.sub("8[lh]$", "8", kind)
        if words == "little" and kind[-2:] in {"32", "64"}:
            mapping["word_order"] = words
        if octets == "little":
            mapping["byte_order"] = octets
        if self.scale and self.scale != 1 and kind not in {"string", "bit"}:
            mapping["scale"] = self.scale
        return mapping


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return one device per address and unit ID, or None if the file has no Modbus input."""
    text = re.sub(r"\r\n?", "\n", text)
    if not re.search(_HEADER, text, re.MULTILINE):
        return None
    try:
        # Telegraf expands environment variables before parsing. Quote them to get valid TOML.
        text = _TOKENS.sub(
            lambda token: json.dumps(token[0]) if token["variable"] else token[0], text
        )
        parse_toml(text.encode())
        tables = _locate(parse_toml(_with_lines(text).encode()), text.split("\n"), 1)
    except ValueError as error:
        raise TableError(f"{path}: invalid TOML: {error}; correct that line") from None
    # A file in `telegraf.d` has no `[agent]`, so its interval may be set in `telegraf.conf`.
    interval_s = (
        _get_table(tables, "agent").get("interval", _DEFAULT_INTERVAL_S)
        if "agent" in tables
        else None
    )
    devices: dict[tuple[str, str], list[_Field]] = {}
    plugins = _get_table(tables, "inputs").get("modbus")
    if not isinstance(plugins, list):
        raise TableError(f"{path} has no [[inputs.modbus]]; add it above the plugin's other tables")
    for plugin in plugins:
        plugin.setdefault("interval", interval_s)
        if (style := str(plugin.setdefault("configuration_type", "register"))) not in _STYLES:
            text = f"configuration_type is {style!r}; it must be {', '.join(_STYLES)}"
            raise TableError(f"{path}:{plugin.line}: {text}")
        for field in _iter_fields(plugin):
            device_key = (str(plugin.get("controller")), str(field.unit))
            devices.setdefault(device_key, []).append(field)
    names = [_plugin_name(fields[0].plugin) for fields in devices.values()]
    built = [
        _build_device(f"{name} {unit}" if names.count(name) > 1 else name, fields)
        for name, ((_, unit), fields) in zip(names, devices.items(), strict=True)
    ]
    for line, written in enumerate(text.split("\n"), 1):
        if built and (processor := _PROCESSOR.match(written)):
            built[0].skip_item(line, processor[1], "values are reported without this processing")
        elif built and _get_table(tables, "global_tags") and written.strip() == "[global_tags]":
            reason = "write those that you need as `tags` of each device in the gateway's file"
            built[0].skip_item(line, "global_tags", reason)
    return [device.device() for device in built]


def _plugin_name(plugin: YamlMapping) -> str:
    return str(plugin.get("name") or plugin.get("alias") or "modbus")


def _with_lines(text: str) -> str:
    """Inject a line number key into each of the plugin's tables and each inline table."""
    line = 1
    seen = 0

    def mark_line(token: re.Match[str]) -> str:
        nonlocal line, seen
        line += text.count("\n", seen, token.start())
        seen = token.start()
        if token["table"]:
            return f'{{"{_LINE_KEY}" = {line}, '
        return f'{token[0]}\n"{_LINE_KEY}" = {line}' if token["header"] else token[0]

    return _TOKENS.sub(mark_line, text)


def _locate(value: Any, lines: list[str], line: int) -> Any:
    """Convert the tables in a value that starts on `line` to mappings with line numbers."""
    if isinstance(value, list):
        return [_locate(item, lines, line) for item in value]
    if not isinstance(value, dict):
        return value
    table = YamlMapping(value.pop(_LINE_KEY, line))
    for key, item in value.items():
        definition = re.compile(rf"""[^#]*(?<![\w-]){re.escape(key)}["']?[ \t]*[=.\]]""")
        numbers = range(table.line, len(lines) + 1)
        table.lines[key] = next(
            (number for number in numbers if definition.match(lines[number - 1])), line
        )
        table[key] = _locate(item, lines, table.lines[key])
    return table


def _iter_fields(plugin: YamlMapping) -> Iterator[_Field]:
    """Yield a plugin's fields, according to its configuration style."""
    style = plugin["configuration_type"]
    if style == "register":
        for section, object_type in _SECTIONS.items():
            for field in plugin.tables(section):
                yield _parse_register_style_field(plugin, field, object_type)
        return
    for part in plugin.tables(style):
        tags = [str(tag) for tag in _get_table(part, "tags").values()]
        for field in part.tables("fields"):
            if field.get("omit"):
                continue
            register = (part if style == "request" else field).get("register") or "holding"
            measurement = field.get("measurement") or part.get("measurement") or "modbus"
            yield _Field(
                plugin=plugin,
                tables=(field, part),
                line=field.line,
                unit=part.get("slave_id", 0),
                path=(
                    _plugin_name(plugin),
                    str(register),
                    *tags,
                    str(measurement),
                    str(field.get("name")),
                ),
                tags=part if "tags" in part else plugin,
                object_type=_REGISTERS.get(str(register), str(register)),
                address=field.get("address"),
                count=field.get("length", 1),
                kind=str(field.get("type", "")),
                order=str(part.get("byte_order") or "ABCD"),
                scale=field.get("scale"),
                bit=field.get("bit", 0),
                note=_TRUNCATION_NOTE
                if "INT" in str(field.get("output")) and _has_fractional_scale(field)
                else "",
            )


def _parse_register_style_field(
    plugin: YamlMapping, field: YamlMapping, object_type: str
) -> _Field:
    """Parse a field in the original `register` style, which has different type names."""
    addresses = field.get("address")
    if not isinstance(addresses, list) or not addresses:
        addresses = [addresses]
    declared = str(field.get("data_type", ""))
    # FLOAT32 is the old name of UFIXED; an IEEE float is FLOAT32-IEEE.
    integer = {"FIXED": "INT", "UFIXED": "UINT", "FLOAT32": "UINT"}.get(declared)
    measurement = str(field.get("measurement", "modbus"))
    note = (
        _TRUNCATION_NOTE
        if integer is None and "INT" in declared and _has_fractional_scale(field)
        else ""
    )
    return _Field(
        plugin=plugin,
        tables=(field,),
        line=field.line,
        unit=plugin.get("slave_id", 0),
        path=(_plugin_name(plugin), object_type, measurement, str(field.get("name"))),
        tags=plugin,
        object_type=object_type,
        address=addresses[0],
        count=len(addresses),
        kind=f"{integer}{16 * len(addresses)}" if integer else declared.removesuffix("-IEEE"),
        order=str(field.get("byte_order")),
        scale=field.get("scale"),
        bit=field.get("bit", 0),
        note=note,
        is_legacy_float=declared == "FLOAT32" and len(addresses) > 1,
        has_consecutive_addresses=all(
            isinstance(address, int) and following == address + 1
            for address, following in pairwise(addresses)
        ),
    )


def _has_fractional_scale(field: YamlMapping) -> bool:
    """Return whether the field's scale produces fractional values."""
    scale = field.get("scale")
    return isinstance(scale, float) and not scale.is_integer()


def _get_table(table: YamlMapping, key: str) -> YamlMapping:
    return next(iter(table.tables(key)), YamlMapping(table.line))


def _build_device(name: str, fields: list[_Field]) -> Collected:
    """Build the device for one unit ID. Several plugin instances may poll the same device."""
    device = Collected(name)
    device.set_unit_id(fields[0].line, fields[0].unit)
    for plugin in {id(field.plugin): field.plugin for field in fields}.values():
        _copy_connection(plugin, device)
    if tagged := [field.tags for field in fields if "tags" in field.tags]:
        reason = "write those that you need as `tags` of the device in the gateway's file"
        device.skip_item(tagged[0].line, "tags", reason)
    if unscheduled := [
        field.plugin for field in fields if not _parse_seconds(field.plugin["interval"])
    ]:
        device.remarks.append(
            f"line {unscheduled[0].line}: this file has no interval, so it is Telegraf's "
            f"default {_DEFAULT_INTERVAL_S} s; compare it with `[agent]` in telegraf.conf"
        )
    names = distinct_names([field.path for field in fields])
    # The measurement name is often the only indication of a meter's location.
    dropped = [
        field
        for field, field_name in zip(fields, names, strict=True)
        if field.path[-2] not in field_name
    ]
    if named := [field for field in dropped if field.path[-2] != "modbus"]:
        words = ", ".join(dict.fromkeys(field.path[-2] for field in named))
        reason = f"to keep {words}, use it as the device name or set `tags` in the gateway's file"
        device.skip_item(named[0].line, "measurement", reason)
    for field, field_name in zip(fields, names, strict=True):
        try:
            mapping = field.mapping()
        except ValueError as error:
            device.skip_item(field.line, field_name, str(error))
        else:
            interval_s = _parse_seconds(field.plugin["interval"]) or _DEFAULT_INTERVAL_S
            device.take(field.line, {"name": field_name, **mapping}, interval_s)
    for table in {id(table): table for field in fields for table in field.tables}.values():
        device.report_unused(table, _IRRELEVANT_KEYS)
    for note in dict.fromkeys(field.note for field in fields if field.note):
        same_note = [field for field in fields if field.note == note]
        suffix = f" and {len(same_note) - 1} more" if same_note[1:] else ""
        device.remarks.append(f"line {same_note[0].line}: {same_note[0].path[-1]}{suffix}: {note}")
    return device


def _copy_connection(plugin: YamlMapping, device: Collected) -> None:
    """Copy a plugin's address, timing and request limits, and report its other settings."""
    quirks = _get_table(plugin, "workarounds")
    device.set_address(plugin.line_of("controller"), partial(_build_transport, plugin))
    device.options |= _batch_limit_options(quirks)
    device.copy_timing("timeout", plugin, "timeout", _parse_seconds)
    device.copy_timing("spacing", quirks, "pause_between_requests", _parse_seconds)
    device.copy_timing("connect_delay", quirks, "pause_after_connect", _parse_seconds)
    for key in [key for key in _QUIRKS if quirks.get(key)]:
        device.skip_item(quirks.line_of(key), key, _QUIRKS[key])
    device.report_unused(plugin, {*_IRRELEVANT_KEYS, "interval"})
    device.report_unused(quirks)


def _parse_seconds(duration: Any) -> float | None:
    """Return a duration in seconds. Telegraf also accepts a bare number."""
    seconds = seconds_in(duration)
    return seconds_in(f"{duration}s") if seconds is None else seconds


def _batch_limit_options(quirks: YamlMapping) -> dict[str, Any]:
    """Convert request size workarounds to the schema option `max_batch_reads`."""
    registers = quirks.get("max_word_registers_per_request")
    bits = quirks.get("max_bit_registers_per_request")
    limits = {
        **(dict.fromkeys(("holding_registers", "input_registers"), registers) if registers else {}),
        **(dict.fromkeys(("coils", "discrete_inputs"), bits) if bits else {}),
    }
    return {"max_batch_reads": limits} if limits else {}


def _build_transport(plugin: YamlMapping) -> Transport:
    """Return the device's transport. Raise ValueError if it cannot be determined."""
    controller = str(plugin.get("controller", ""))
    redacted = redact_password(controller)
    if not controller or "$" in controller:
        raise ValueError(
            f"the controller {redacted!r} is not in this file; specify the device's URL"
        )
    framing = _FRAMINGS.get(str(plugin.get("transmission_mode")))
    parts = urlsplit(redacted)
    if parts.scheme == "tcp":
        if framing:
            return RtuOverTcp(parts.hostname or "", parts.port or 502, framing=framing)
        return Tcp(parts.hostname or "", parts.port or 502)
    if parts.scheme not in {"file", ""}:
        raise ValueError(f"the controller {redacted!r} is neither tcp:// nor file://")
    options = {
        "baudrate": plugin.get("baud_rate"),
        "bytesize": plugin.get("data_bits"),
        "parity": plugin.get("parity"),
        "stopbits": plugin.get("stop_bits"),
    }
    explicit_options: dict[str, Any] = {key: value for key, value in options.items() if value}
    return Serial(controller.removeprefix("file://"), framing or "rtu", **explicit_options)
