# SPDX-License-Identifier: Apache-2.0
"""Reads the devices of Telegraf's `[[inputs.modbus]]`, in its three styles.

What a word means is said in Telegraf's documentation of that plugin.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from heliograph._util.files.reading_and_writing import parse_toml
from heliograph.modboss.importing.configured_devices import Collected, distinct_names
from heliograph.modboss.importing.go_durations import seconds_in
from heliograph.modboss.importing.sheets import TableError
from heliograph.modboss.transports import RtuOverTcp, Serial, Tcp, full_url

if TYPE_CHECKING:
    from pathlib import Path

    from heliograph.modboss.importing.configured_devices import ConfiguredDevice
    from heliograph.modboss.transports import Transport

_LINE: Final = "line in the file"
_HEADER: Final = r"^[ \t]*\[\[[ \t]*inputs[ \t]*\.[ \t]*modbus\b[^\n]*"
_PLACES: Final = re.compile(
    # Texts and comments may have braces of their own.
    r'"""(?:\\.|[^\\])*?"""|' + r"'''.*?'''|" + r'"(?:\\.|[^"\\\n])*"|' + r"'[^'\n]*'|#[^\n]*"
    r"|(?P<variable>\$\{[^}\n]*\}|\$\w+)|(?P<table>\{)(?!\s*\})|(?P<header>" + _HEADER + ")",
    re.DOTALL | re.MULTILINE,
)
_PROCESSOR: Final = re.compile(r"\s*\[\[\s*((?:processors|aggregators)\.\w+)\s*\]\]")
_INTERVAL: Final = 10
"""Seconds between two readings, if neither the plugin nor `[agent]` says."""
_ORDERS: Final = {
    **dict.fromkeys(("AB", "ABCD", "ABCDEFGH", "MSW-BE", "MSW"), ("big", "big")),
    **dict.fromkeys(("BADC", "BADCFEHG", "MSW-LE"), ("big", "little")),
    **dict.fromkeys(("CDAB", "GHEFCDAB", "LSW-BE"), ("little", "big")),
    **dict.fromkeys(("BA", "DCBA", "HGFEDCBA", "LSW-LE", "LSW"), ("little", "little")),
}
"""What Telegraf calls the order of bytes -> the order of words, and of bytes in a word."""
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
_FRAMED: Final[dict[str, Any]] = {"RTUoverTCP": "rtu", "ASCIIoverTCP": "ascii", "ASCII": "ascii"}
_QUIRKS: Final = {
    "one_request_per_field": "heliograph joins neighbors in one request",
    "read_coils_starting_at_zero": "heliograph begins with the first coil that it needs",
    "string_register_location": "one character a register is read if the other halves are 0",
    "close_connection_after_gather": "the connection stays open; `close_after` would close it",
}
"""What a device may need, and heliograph has no option of the same meaning for."""
_WHOLE: Final = (
    "Telegraf cuts off its decimals, since its type is an integer; heliograph keeps them"
)
_OLD_FLOAT: Final = (
    "FLOAT32 is the old name of a scaled integer, but Telegraf's newest releases read a float; "
    "compare the value, and write FLOAT32-IEEE for a float"
)


@dataclass(frozen=True, slots=True)
class _Field:
    """A value, alike in all styles."""

    plugin: dict[str, Any]
    line: int
    unit: Any
    path: tuple[str, ...]
    """What tells it from others of the same name, and its name."""
    tags: dict[str, Any]
    """The table that has its tags, if it has any."""
    object_type: str
    address: Any
    count: int
    kind: str
    """Its type, as the styles `request` and `metric` call it."""
    order: str
    scale: Any
    bit: int
    doubt: str
    """What a person should look at; empty if nothing."""

    def mapping(self) -> dict[str, Any]:
        """Return the options of a mapping but its name; a ValueError says why there are none."""
        mapping: dict[str, Any] = {"type": self.object_type, "address": self.address}
        if self.object_type in {"coil", "discrete_input"}:
            return {**mapping, "codec": "boolean"}
        if self.order not in _ORDERS:
            raise ValueError(f"the byte order {self.order!r} is none of Telegraf's")
        words, octets = _ORDERS[self.order]
        kind = self.kind.lower()
        if kind in {"int8h", "uint8h"}:  # the half that a codec takes from swapped bytes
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
    """Return the devices of a configuration, one for each address and unit; None without any."""
    if not re.search(_HEADER, text, re.MULTILINE):
        return None
    try:
        # Telegraf puts in variables of the environment before it parses; here they become texts.
        text = _PLACES.sub(lambda at: json.dumps(at[0]) if at["variable"] else at[0], text)
        parse_toml(text.encode())
        tables = parse_toml(_with_lines(text).encode())
    except ValueError as error:
        raise TableError(f"{path}: not TOML: {error}; correct that line") from None
    # A file in `telegraf.d` has no `[agent]`; `telegraf.conf` may say another interval for it.
    every = _table(tables, "agent").get("interval", _INTERVAL) if "agent" in tables else None
    devices: dict[tuple[str, str], list[_Field]] = {}
    for plugin in tables["inputs"]["modbus"]:
        plugin.setdefault("interval", every)
        if (style := str(plugin.setdefault("configuration_type", "register"))) not in _STYLES:
            text = f"configuration_type is {style!r}; it must be {', '.join(_STYLES)}"
            raise TableError(f"{path}:{plugin[_LINE]}: {text}")
        for each in _fields(plugin):
            place = (str(plugin.get("controller")), str(each.unit))
            devices.setdefault(place, []).append(each)
    names = [_name(fields[0].plugin) for fields in devices.values()]
    made = [
        _device(f"{name} {unit}" if names.count(name) > 1 else name, fields)
        for name, ((_, unit), fields) in zip(names, devices.items(), strict=True)
    ]
    for line, written in enumerate(text.split("\n"), 1):
        if made and (found := _PROCESSOR.match(written)):
            made[0].leave_out(line, found[1], "values arrive without what it makes of them")
        elif made and _table(tables, "global_tags") and written.strip() == "[global_tags]":
            why = "write those that you need as `tags` of each device in the gateway's file"
            made[0].leave_out(line, "global_tags", why)
    return [each.device() for each in made]


def _name(plugin: dict[str, Any]) -> str:
    return str(plugin.get("name") or plugin.get("alias") or "modbus")


def _with_lines(text: str) -> str:
    """Give each table of the plugin, and each in braces, a key with its line."""
    line, seen = 1, 0

    def marked(found: re.Match[str]) -> str:
        nonlocal line, seen
        line += text.count("\n", seen, found.start())
        seen = found.start()
        if found["table"]:
            return f'{{"{_LINE}" = {line}, '
        return f'{found[0]}\n"{_LINE}" = {line}' if found["header"] else found[0]

    return _PLACES.sub(marked, text)


def _fields(plugin: dict[str, Any]) -> Iterator[_Field]:
    """Yield the values of a plugin; its style says where they are."""
    style = plugin["configuration_type"]
    if style == "register":
        for section, object_type in _SECTIONS.items():
            for each in _tables(plugin, section):
                yield _of_register(plugin, each, object_type)
        return
    for part in _tables(plugin, style):
        tags = [str(tag) for key, tag in _table(part, "tags").items() if key != _LINE]
        for each in _tables(part, "fields"):
            if each.get("omit"):
                continue
            register = (part if style == "request" else each).get("register") or "holding"
            measurement = each.get("measurement") or part.get("measurement") or "modbus"
            yield _Field(
                plugin=plugin,
                line=each[_LINE],
                unit=part.get("slave_id", 0),
                path=(_name(plugin), str(register), *tags, str(measurement), str(each.get("name"))),
                tags=part if "tags" in part else plugin,
                object_type=_REGISTERS.get(str(register), str(register)),
                address=each.get("address"),
                count=each.get("length", 1),
                kind=str(each.get("type", "")),
                order=str(part.get("byte_order") or "ABCD"),
                scale=each.get("scale"),
                bit=each.get("bit", 0),
                doubt=_WHOLE if "INT" in str(each.get("output")) and _cuts(each) else "",
            )


def _of_register(plugin: dict[str, Any], field: dict[str, Any], object_type: str) -> _Field:
    """Read a value of the original style, which has other names for types."""
    addresses = field.get("address")
    if not isinstance(addresses, list) or not addresses:
        addresses = [addresses]
    said = str(field.get("data_type", ""))
    # FLOAT32 is the old name of UFIXED; an IEEE float is FLOAT32-IEEE.
    integer = {"FIXED": "INT", "UFIXED": "UINT", "FLOAT32": "UINT"}.get(said)
    measurement = str(field.get("measurement", "modbus"))
    doubt = _WHOLE if integer is None and "INT" in said and _cuts(field) else ""
    return _Field(
        plugin=plugin,
        line=field[_LINE],
        unit=plugin.get("slave_id", 0),
        path=(_name(plugin), object_type, measurement, str(field.get("name"))),
        tags=plugin,
        object_type=object_type,
        address=addresses[0],
        count=len(addresses),
        kind=f"{integer}{16 * len(addresses)}" if integer else said.removesuffix("-IEEE"),
        order=str(field.get("byte_order")),
        scale=field.get("scale"),
        bit=field.get("bit", 0),
        doubt=_OLD_FLOAT if said == "FLOAT32" and len(addresses) > 1 else doubt,
    )


def _cuts(field: dict[str, Any]) -> bool:
    """Say whether the scale gives decimals."""
    scale = field.get("scale")
    return isinstance(scale, float) and not scale.is_integer()


def _table(table: dict[str, Any], key: str) -> dict[str, Any]:
    found = table.get(key)
    return found if isinstance(found, dict) else {}


def _tables(table: dict[str, Any], key: str) -> list[dict[str, Any]]:
    found = table.get(key)
    return [each for each in found if isinstance(each, dict)] if isinstance(found, list) else []


def _device(name: str, fields: list[_Field]) -> Collected:
    """Make the device of one unit. Several plugins may read it, such as one more often."""
    plugin = fields[0].plugin
    device = Collected(name)
    device.answers_as(fields[0].line, fields[0].unit)
    try:
        device.address = full_url(_transport(plugin))
    except (TypeError, ValueError) as error:
        device.remarks.append(f"line {plugin[_LINE]}: controller: {error}")
    quirks = {
        key: quirk for each in fields for key, quirk in _table(each.plugin, "workarounds").items()
    }
    device.options = _limits(quirks)
    device.waits(
        timeout=_seconds(plugin.get("timeout")),
        spacing=_seconds(quirks.get("pause_between_requests")),
        connect_delay=_seconds(quirks.get("pause_after_connect")),
    )
    if tagged := [each.tags for each in fields if "tags" in each.tags]:
        why = "write those that you need as `tags` of the device in the gateway's file"
        device.leave_out(tagged[0][_LINE], "tags", why)
    if unsaid := [each.plugin for each in fields if not _seconds(each.plugin["interval"])]:
        device.remarks.append(
            f"line {unsaid[0][_LINE]}: this file does not say the interval, so it is Telegraf's "
            f"usual {_INTERVAL} s; compare it with `[agent]` in telegraf.conf"
        )
    for key in [key for key in _QUIRKS if quirks.get(key)]:
        device.leave_out(plugin[_LINE], key, _QUIRKS[key])
    names = distinct_names([each.path for each in fields])
    # The measurement is often the only word that says where a meter is.
    lost = [each for each, called in zip(fields, names, strict=True) if each.path[-2] not in called]
    if said := [each for each in lost if each.path[-2] != "modbus"]:
        words = ", ".join(dict.fromkeys(each.path[-2] for each in said))
        why = f"to keep {words}, name the device so or give it `tags` in the gateway's file"
        device.leave_out(said[0].line, "measurement", why)
    for each, called in zip(fields, names, strict=True):
        try:
            mapping = each.mapping()
        except ValueError as error:
            device.leave_out(each.line, called, str(error))
        else:
            every = _seconds(each.plugin["interval"]) or _INTERVAL
            device.take(each.line, {"name": called, **mapping}, every)
    for doubt in dict.fromkeys(each.doubt for each in fields if each.doubt):
        alike = [each for each in fields if each.doubt == doubt]
        more = f" and {len(alike) - 1} more" if alike[1:] else ""
        device.remarks.append(f"line {alike[0].line}: {alike[0].path[-1]}{more}: {doubt}")
    return device


def _seconds(duration: Any) -> float | None:
    """Return the seconds of a duration, which Telegraf also takes as a number."""
    return seconds_in(duration) or seconds_in(f"{duration}s")


def _limits(quirks: dict[str, Any]) -> dict[str, Any]:
    """Return the options of the schema that keep requests as short as the device needs."""
    registers = quirks.get("max_word_registers_per_request")
    bits = quirks.get("max_bit_registers_per_request")
    limits = {
        **(dict.fromkeys(("holding_registers", "input_registers"), registers) if registers else {}),
        **(dict.fromkeys(("coils", "discrete_inputs"), bits) if bits else {}),
    }
    return {"max_batch_reads": limits} if limits else {}


def _transport(plugin: dict[str, Any]) -> Transport:
    """Return how the device is reached; a ValueError says why that is not known."""
    controller = str(plugin.get("controller", ""))
    if not controller or "$" in controller:
        raise ValueError(f"{controller!r} is not in this file; name the device's URL")
    framing = _FRAMED.get(str(plugin.get("transmission_mode")))
    parts = urlsplit(controller)
    if parts.scheme == "tcp":
        if framing:
            return RtuOverTcp(parts.hostname or "", parts.port or 502, framing=framing)
        return Tcp(parts.hostname or "", parts.port or 502)
    options = {
        "baudrate": plugin.get("baud_rate"),
        "bytesize": plugin.get("data_bits"),
        "parity": plugin.get("parity"),
        "stopbits": plugin.get("stop_bits"),
    }
    given: dict[str, Any] = {key: each for key, each in options.items() if each}
    return Serial(controller.removeprefix("file://"), framing or "rtu", **given)
