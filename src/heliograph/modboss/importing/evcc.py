# SPDX-License-Identifier: Apache-2.0
"""Reads the registers that evcc's `evcc.yaml` names for custom meters and chargers.

What a word means is said on evcc's reference page about Modbus.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.importing.configured_devices import Collected
from heliograph.modboss.importing.go_durations import seconds_in
from heliograph.modboss.importing.placed_yaml import Items, Table, read_yaml
from heliograph.modboss.transports import Serial, full_url, transport_from_url

if TYPE_CHECKING:
    from pathlib import Path

    from heliograph.modboss.importing.configured_devices import ConfiguredDevice

_UNITS: Final = {
    "power": "W",
    "powers": "W",
    "energy": "kW.h",
    "returnenergy": "kW.h",
    "currents": "A",
    "voltages": "V",
    "soc": "%",
}
"""The units in which evcc wants its values."""
_TYPES: Final = {"holding": "holding_register", "input": "input_register", "coil": "coil"}
_MISSING: Final = {
    "int16nan": [0x8000, 0x7FFF],
    "uint16nan": [0xFFFF],
    "int32nan": [0x8000_0000, 0x7FFF_FFFF],
    "uint32nan": [0xFFFF_FFFF],
    "uint64nan": [0xFFFF_FFFF_FFFF_FFFF],
}
"""What some types take for no value."""
_NUMBER: Final = re.compile("(u?int(?:16|32|64)|float(?:32|64))(s?)")
_OURS: Final = re.compile(r"\b(?:source|type): *modbus\b|^[ -]*modbus: *\w", re.MULTILINE)
_KNOWN: Final = "`heliograph modbus profiles` lists the devices that heliograph knows"
_INTERVAL: Final = 30
"""Seconds between two readings, if the file has no `interval`."""
_SOURCES: Final = ("modbus", "sunspec")
_SECTIONS: Final = ("meters", "chargers")
_OTHER_SECTIONS: Final = ("circuits", "hems", "tariffs", "vehicles")
"""Those that can have Modbus sources too, and are not imported."""


@dataclass(slots=True, eq=False)
class _Value:
    """What evcc reads for one of its words, or a part of it."""

    line: int
    path: tuple[str, str]
    """The name of the meter, and that of the value."""
    mapping: dict[str, Any]
    parts: list[_Value] = field(default_factory=list)
    """The values of which it is the sum."""


@dataclass(slots=True)
class _Found:
    """What a file says of the device at one address."""

    connection: Table
    meters: dict[str, None] = field(default_factory=dict)
    values: list[_Value] = field(default_factory=list)
    left_out: dict[tuple[str, str], int] = field(default_factory=dict)
    """What, and why -> the first line."""


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return the devices behind custom meters and chargers, one for each address and unit."""
    if not _OURS.search(text):
        return None
    tree = read_yaml(text, path)
    if not isinstance(tree, Table):
        return None
    sections = [found for key in _SECTIONS if isinstance(found := tree.get(key), Items)]
    reading = _Reading()
    for meter in [each for found in sections for each in found if isinstance(each, Table)]:
        reading.read_meter(meter, str(meter.get("name", "meter")))
    if not sections and any(isinstance(each, Table) and "source" in each for each in tree.values()):
        reading.read_meter(tree, path.stem)  # what evcc's page has for a user-defined device
    elif not sections:
        return None
    for key in _OTHER_SECTIONS if sections else ():
        reading.leave_out(tree.get(key), key)
    every = seconds_in(tree.get("interval")) or _INTERVAL
    return [_device(found, every) for found in reading.devices.values()]


class _Reading:
    """Finds registers wherever a meter has them."""

    def __init__(self) -> None:
        self.devices: dict[tuple[str, str], _Found] = {}
        self._meter = ""
        self._asked: list[_Found] = []
        """The device of each register that was found so far."""

    def read_meter(self, meter: Table, name: str) -> None:
        """Take the registers of all words of a meter, or say that evcc alone knows them."""
        self._meter = name
        kind = meter.get("type", "custom")
        if "modbus" in meter or kind == "modbus" or (kind != "custom" and "id" in meter):
            model = meter.get("template") or meter.get("model") or kind
            why = f"evcc itself knows the registers of {model}; {_KNOWN}"
            self._found(meter).left_out[name, why] = meter.line
            return
        for word, each in meter.items():
            if (writing := _writing(each)) is not None:
                why = "it writes, and an import only reads"
                self._found(writing).left_out[f"{name} {word}", why] = meter.lines[word]
                continue
            sources = each if isinstance(each, Items) else [each]
            for at, source in enumerate(sources, 1):
                self._read(source, f"{word} {at}" if len(sources) > 1 else word, word)

    def leave_out(self, part: Any, path: str) -> None:
        """Name each Modbus source in a part of the file that is not imported."""
        if isinstance(part, Items):
            for at, each in enumerate(part, 1):
                self.leave_out(each, f"{path} {at}")
        elif isinstance(part, Table) and _kind(part) in _SOURCES:
            found = self._device_of(part)
            # The name and the values of a device that a meter reads stay as they are.
            found.meters = found.meters or {path.split(maxsplit=1)[0]: None}
            found.left_out[path, "only meters and chargers are imported"] = part.line
        elif isinstance(part, Table):
            for key, each in part.items():
                self.leave_out(each, f"{path} {key}")

    def _device_of(self, source: Table) -> _Found:
        place = next((source[key] for key in ("uri", "device", "host") if source.get(key)), "")
        return self.devices.setdefault((str(place), str(source.get("id"))), _Found(source))

    def _found(self, source: Table) -> _Found:
        """Return the device that a source of the present meter reads."""
        found = self._device_of(source)
        found.meters[self._meter] = None
        return found

    def _read(self, source: Any, name: str, word: str) -> _Value | None:
        """Take the registers that a source reads, directly or by others.

        Returns the value that is the same as the source's, if there is one.
        """
        if not isinstance(source, Table):
            return None
        kind = _kind(source)
        if kind in _SOURCES:
            return self._read_register(source, name, word)
        inner = [
            part
            for each in source.values()
            for part in (each if isinstance(each, Items) else [each])
            if isinstance(part, Table)
        ]
        is_sum = kind == "calc" and "add" in source
        # The register of a calculation gets a number: it is not what evcc means by the name.
        numbered = kind is not None or len(inner) > 1
        before = len(self._asked)
        parts = [
            self._read(part, f"{name} {at}" if numbered else name, word if is_sum else "")
            for at, part in enumerate(inner, 1)
        ]
        if kind is None or not (asked := self._asked[before:]):
            return None
        terms = [term for part in parts if part is not None for term in part.parts or [part]]
        types = {term.mapping["type"] for term in terms}
        if is_sum and None not in parts and len(types) == 1 and {*terms} <= {*asked[0].values}:
            total = {"type": types.pop(), **_unit(word)}
            asked[0].values.append(_Value(source.line, (self._meter, name), total, terms))
            return asked[0].values[-1]
        why = f"evcc makes it by {kind}; only the registers that it needs are kept"
        asked[0].left_out.setdefault((f"{self._meter} {name}", why), source.line)
        return None

    def _read_register(self, source: Table, name: str, word: str) -> _Value | None:
        found = self._found(source)
        self._asked.append(found)
        register = source.get("register")
        if not isinstance(register, Table):
            what = f"{self._meter} {name.split(maxsplit=1)[0]}"
            found.left_out.setdefault(
                (what, f"it names no register, as evcc knows the device; {_KNOWN}"), source.line
            )
            return None
        try:
            mapping = _mapping(register)
        except ValueError as error:
            found.left_out.setdefault((f"{self._meter} {name}", str(error)), source.line)
            return None
        if (scale := source.get("scale")) and scale != 1:
            mapping["scale"] = scale
        value = _Value(register.line, (self._meter, name), {**mapping, **_unit(word)})
        found.values.append(value)
        return value


def _kind(source: Table) -> Any:
    # Old files say `type` for `source`; at the input of a script, `type` is that of a variable.
    return source.get("source") or (None if "config" in source else source.get("type"))


def _writing(source: Any) -> Table | None:
    """Return the first source that writes a register, of those in a value."""
    if isinstance(source, Table):
        register = source.get("register")
        if isinstance(register, Table) and str(register.get("type")).lower().startswith("write"):
            return source
    inner = source.values() if isinstance(source, Table) else source
    found = (_writing(each) for each in inner) if isinstance(source, Table | Items) else ()
    return next((each for each in found if each is not None), None)


def _unit(word: str) -> dict[str, str]:
    return {"unit": unit} if (unit := _UNITS.get(word.lower())) else {}


def _mapping(register: Table) -> dict[str, Any]:
    """Return the options of a mapping but its name; a ValueError says why there are none."""
    kind = str(register.get("type")).lower()
    if kind not in _TYPES:
        raise ValueError(f"evcc has no registers of the type {kind}")
    mapping = {"type": _TYPES[kind], "address": register.get("address")}
    if kind == "coil":
        return {**mapping, "codec": "boolean"}
    said = str(register.get("encoding") or register.get("decode")).lower()
    mask = register.get("bitmask") or 0
    if said == "bool16":
        number = int(str(mask), 0)
        if number.bit_count() != 1:
            raise ValueError(f"true if any bit of {mask} is set; heliograph takes one bit")
        return {**mapping, "bit": number.bit_length() - 1}
    if mask:
        raise ValueError(
            f"evcc's documentation and program differ in what a bitmask of {said} does"
        )
    if said in _MISSING:
        return {**mapping, "codec": said.removesuffix("nan"), "missing": _MISSING[said]}
    found = _NUMBER.fullmatch(said.replace("ieee754", "float32"))
    if found is None:
        raise ValueError(f"the encoding {said}")
    return {**mapping, "codec": found[1], **({"word_order": "little"} if found[2] else {})}


def _device(found: _Found, every: float) -> ConfiguredDevice:
    device = Collected(" ".join(found.meters))
    connection = found.connection
    device.answers_as(connection.line_of("id"), connection.get("id"))
    keys = {"timeout": "timeout", "delay": "spacing", "connectdelay": "connect_delay"}
    given = {key.lower(): each for key, each in connection.items()}
    device.waits(**{ours: seconds_in(given.get(key)) for key, ours in keys.items()})
    try:
        device.address = _address(connection)
    except (TypeError, ValueError) as error:
        device.remarks.append(f"line {connection.line}: {error}")
    names: dict[_Value, str | None] = {}
    for value in found.values:
        name = " ".join(value.path) if len(found.meters) > 1 else value.path[-1]
        parts = {"add": [names[part] for part in value.parts]} if value.parts else {}
        mapping = {"name": name, **value.mapping, **parts}
        if "unit" in mapping and (meant := _meaning(name)):
            mapping["meaning"] = meant
        names[value] = device.take(value.line, mapping, every)
    for (what, why), line in found.left_out.items():
        device.leave_out(line, what, why)
    return device.device()


def _meaning(name: str) -> str | None:
    """Give the name that profiles have for a charge or a phase, so that rules know the value."""
    if name.rsplit(maxsplit=1)[-1] == "soc":
        return "battery_charge"
    # The phases of other meters need not carry their power: `pv` may charge a battery.
    found = re.fullmatch(r"(grid )?(power|current|voltage)s ([123])", name)
    return found and f"{'grid_' if found[1] else ''}{found[2]}_l{found[3]}"


def _address(source: Table) -> str:
    """Return how a device is reached, as heliograph writes it."""
    if port := source.get("device"):
        line = str(source.get("comset") or "8N1")  # data bits, parity, stop bits
        options: dict[str, Any] = {
            "bytesize": int(line[:1]),
            "parity": line[1:2],
            "stopbits": int(line[2:]),
        }
        return full_url(Serial(str(port), baudrate=int(source.get("baudrate") or 9600), **options))
    place = source.get("uri") or f"{source.get('host')}:{source.get('port') or 502}"
    scheme = "udp" if source.get("udp") else "rtu+tcp" if source.get("rtu") is True else "tcp"
    return full_url(transport_from_url(f"{scheme}://{place}"))
