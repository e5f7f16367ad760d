# SPDX-License-Identifier: Apache-2.0
"""Imports the registers of custom meters and chargers from evcc's `evcc.yaml`.

The keys are documented on evcc's Modbus reference page. The sentinels of encodings such as
`int32nan` become missing values, not 0.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from heliograph._tools.importers.configured_devices import Collected, ConfiguredDevice
from heliograph._tools.importers.foreign_yaml import YamlList, YamlMapping, read_yaml
from heliograph._tools.importers.go_durations import seconds_in
from heliograph.modboss._transports import Serial, Transport, transport_from_url

_ATTRIBUTES: Final = {
    "power": ("W", "power", "measurement"),
    "powers": ("W", "power", "measurement"),
    "energy": ("kW.h", "energy"),
    "returnenergy": ("kW.h", "energy"),
    "currents": ("A", "current", "measurement"),
    "voltages": ("V", "voltage", "measurement"),
    "soc": ("%", "battery", "measurement"),
}
"""The unit, quantity and kind that evcc expects of each attribute. Counters vary in their kind."""
_TYPES: Final = {"holding": "holding_register", "input": "input_register", "coil": "coil"}
_MISSING: Final = {
    "int16nan": [0x8000, 0x7FFF],
    "uint16nan": [0xFFFF],
    "int32nan": [0x8000_0000, 0x7FFF_FFFF],
    "uint32nan": [0xFFFF_FFFF],
    "uint64nan": [0xFFFF_FFFF_FFFF_FFFF],
}
"""Sentinels for a missing value, by encoding."""
_NUMBER: Final = re.compile("(u?int(?:16|32|64)|float(?:32|64))(s?)")
_SIGNATURE: Final = re.compile(r"\b(?:source|type): *modbus\b|^[ -]*modbus: *\w", re.MULTILINE)
_PROFILES_HINT: Final = "`heliograph modbus profiles` lists the devices that heliograph knows"
_DEFAULT_INTERVAL_S: Final = 30
"""The polling interval if the file has no `interval`."""
_TIMING_OPTIONS: Final = {"timeout": "timeout", "delay": "spacing", "connectdelay": "connect_delay"}
"""Lowercase key of a source -> key in a device file's `connection`."""
_SOURCES: Final = ("modbus", "sunspec")
_SECTIONS: Final = ("meters", "chargers")
_OTHER_SECTIONS: Final = ("circuits", "hems", "tariffs", "vehicles")
"""Sections that can also contain Modbus sources but are not imported."""


@dataclass(slots=True, eq=False)
class _Value:
    """The value of a meter attribute, or one term of it."""

    line: int
    path: tuple[str, str]
    """The meter's name and the value's name."""
    mapping: dict[str, Any]
    parts: list[_Value] = field(default_factory=list)
    """The terms, if the value is a sum."""


@dataclass(slots=True)
class _DeviceEntries:
    """Everything that the file declares for the device at one address and unit ID."""

    connection: YamlMapping
    sources: list[YamlMapping] = field(default_factory=list)
    """The sources of the imported values, each of which has its own connection settings."""
    meters: dict[str, None] = field(default_factory=dict)
    values: list[_Value] = field(default_factory=list)
    left_out: dict[tuple[str, str], int] = field(default_factory=dict)
    """(Skipped item, reason) -> line number of the first occurrence."""


def read(text: str, path: Path) -> list[ConfiguredDevice] | None:
    """Return the devices of custom meters and chargers, one per address and unit ID."""
    if not _SIGNATURE.search(text):
        return None
    tree = read_yaml(text, path)
    if not isinstance(tree, YamlMapping):
        return None
    sections = [section for key in _SECTIONS if isinstance(section := tree.get(key), YamlList)]
    walker = _MeterWalker()
    for meter in [
        entry for section in sections for entry in section if isinstance(entry, YamlMapping)
    ]:
        walker.read_meter(meter, str(meter.get("name", "meter")))
    if not sections and any(
        isinstance(value, YamlMapping) and "source" in value for value in tree.values()
    ):
        walker.read_meter(tree, path.stem)  # a user-defined device from evcc's web UI
    elif not sections:
        return None
    if sections:
        for key in _OTHER_SECTIONS:
            walker.skip_section(tree.get(key), key)
    interval_s = seconds_in(tree.get("interval")) or _DEFAULT_INTERVAL_S
    return [_build_device(entries, interval_s) for entries in walker.devices.values()]


class _MeterWalker:
    """Walks meter definitions and collects their registers by device."""

    def __init__(self) -> None:
        self.devices: dict[tuple[str, str], _DeviceEntries] = {}
        self._meter = ""
        self._register_devices: list[_DeviceEntries] = []
        """The device of each register found so far."""

    def read_meter(self, meter: YamlMapping, name: str) -> None:
        """Collect a meter's registers, or record that they are built into evcc."""
        self._meter = name
        kind = meter.get("type", "custom")
        if "modbus" in meter or kind == "modbus" or (kind != "custom" and "id" in meter):
            model = meter.get("template") or meter.get("model") or kind
            reason = f"evcc itself knows the registers of {model}; {_PROFILES_HINT}"
            self._register_source_device(meter).left_out[name, reason] = meter.line
            return
        for attribute, configured in meter.items():
            if (writing := _find_write(configured)) is not None:
                reason = "it writes, and imports are read-only"
                self._register_source_device(writing).left_out[f"{name} {attribute}", reason] = (
                    meter.lines[attribute]
                )
                continue
            sources = configured if isinstance(configured, YamlList) else [configured]
            for number, source in enumerate(sources, 1):
                self._read(
                    source, f"{attribute} {number}" if len(sources) > 1 else attribute, attribute
                )

    def skip_section(self, part: Any, path: str) -> None:
        """Record each Modbus source in a section that is not imported."""
        if isinstance(part, YamlList):
            for number, child in enumerate(part, 1):
                self.skip_section(child, f"{path} {number}")
        elif isinstance(part, YamlMapping) and _source_kind(part) in _SOURCES:
            entries = self._device_of(part)
            # Don't rename a device that a meter already reads.
            entries.meters = entries.meters or {path.split(maxsplit=1)[0]: None}
            entries.left_out[path, "only meters and chargers are imported"] = part.line
        elif isinstance(part, YamlMapping):
            for key, child in part.items():
                self.skip_section(child, f"{path} {key}")

    def _device_of(self, source: YamlMapping) -> _DeviceEntries:
        endpoint = next((source[key] for key in ("uri", "device", "host") if source.get(key)), "")
        return self.devices.setdefault(
            (str(endpoint), str(source.get("id"))), _DeviceEntries(source)
        )

    def _register_source_device(self, source: YamlMapping) -> _DeviceEntries:
        """Return the device that a source reads, and associate it with the current meter."""
        entries = self._device_of(source)
        entries.meters[self._meter] = None
        return entries

    def _read(self, source: Any, name: str, attribute: str) -> _Value | None:
        """Collect the registers that a source reads, directly or through nested sources.

        Returns the value that is equivalent to the source, if there is one.
        """
        if not isinstance(source, YamlMapping):
            return None
        kind = _source_kind(source)
        if kind in _SOURCES:
            return self._read_register(source, name, attribute)
        inner = [
            part
            for child in source.values()
            for part in (child if isinstance(child, YamlList) else [child])
            if isinstance(part, YamlMapping)
        ]
        is_sum = kind == "calc" and "add" in source
        # Number the inputs of a calculation, because the plain name refers to its result.
        numbered = kind is not None or len(inner) > 1
        before = len(self._register_devices)
        parts = [
            self._read(part, f"{name} {number}" if numbered else name, attribute if is_sum else "")
            for number, part in enumerate(inner, 1)
        ]
        if kind is None or not (devices_read := self._register_devices[before:]):
            return None
        terms = [term for part in parts if part is not None for term in part.parts or [part]]
        types = {term.mapping["type"] for term in terms}
        if (
            is_sum
            and None not in parts
            and len(types) == 1
            and {*terms} <= {*devices_read[0].values}
        ):
            total = {"type": types.pop(), **_attribute_options(attribute)}
            devices_read[0].values.append(_Value(source.line, (self._meter, name), total, terms))
            return devices_read[0].values[-1]
        reason = f"evcc computes it with {kind}; only the registers that it needs are kept"
        devices_read[0].left_out.setdefault((f"{self._meter} {name}", reason), source.line)
        return None

    def _read_register(self, source: YamlMapping, name: str, attribute: str) -> _Value | None:
        entries = self._register_source_device(source)
        self._register_devices.append(entries)
        register = source.get("register")
        if not isinstance(register, YamlMapping):
            item = f"{self._meter} {name.split(maxsplit=1)[0]}"
            entries.left_out.setdefault(
                (item, f"it names no register, as evcc knows the device; {_PROFILES_HINT}"),
                source.line,
            )
            return None
        try:
            mapping = _mapping_options(register)
        except ValueError as error:
            entries.left_out.setdefault((f"{self._meter} {name}", str(error)), source.line)
            return None
        if (scale := source.get("scale")) and scale != 1:
            mapping["scale"] = scale
        value = _Value(
            register.line, (self._meter, name), {**mapping, **_attribute_options(attribute)}
        )
        entries.values.append(value)
        entries.sources.append(source)
        return value


def _source_kind(source: YamlMapping) -> Any:
    # Old files use `type` instead of `source`, but in a script's input it is the variable's type.
    return source.get("source") or (None if "config" in source else source.get("type"))


def _find_write(source: Any) -> YamlMapping | None:
    """Return the first nested source that writes a register, if any."""
    if isinstance(source, YamlMapping):
        register = source.get("register")
        if isinstance(register, YamlMapping) and str(register.get("type")).lower().startswith(
            "write"
        ):
            return source
    elif not isinstance(source, YamlList):
        return None
    for child in source.values() if isinstance(source, YamlMapping) else source:
        if (write := _find_write(child)) is not None:
            return write
    return None


def _attribute_options(attribute: str) -> dict[str, str]:
    expected = _ATTRIBUTES.get(attribute.lower(), ())
    return dict(zip(("unit", "quantity", "kind"), expected, strict=False))


def _mapping_options(register: YamlMapping) -> dict[str, Any]:
    """Return a mapping's options without its name. Raise ValueError if it is unsupported."""
    kind = str(register.get("type")).lower()
    if kind not in _TYPES:
        raise ValueError(f"evcc has no registers of the type {kind}")
    mapping = {"type": _TYPES[kind], "address": register.get("address")}
    encoding = str(register.get("encoding") or register.get("decode")).lower()
    if kind == "coil":
        return {**mapping, "codec": "boolean"}
    mask = register.get("bitmask") or 0
    if encoding == "bool16":
        number = int(str(mask), 0)
        if number.bit_count() != 1:
            raise ValueError(f"heliograph needs a bitmask with exactly one bit set, got {mask}")
        return {**mapping, "bit": number.bit_length() - 1}
    if mask:
        raise ValueError(
            f"evcc's documentation and code disagree on what a bitmask of {encoding} does"
        )
    if encoding in _MISSING:
        return {**mapping, "codec": encoding.removesuffix("nan"), "missing": _MISSING[encoding]}
    match = _NUMBER.fullmatch(encoding.replace("ieee754", "float32"))
    if match is None:
        raise ValueError(f"the encoding {encoding}")
    return {**mapping, "codec": match[1], **({"word_order": "little"} if match[2] else {})}


def _build_device(entries: _DeviceEntries, interval_s: float) -> ConfiguredDevice:
    device = Collected(" ".join(entries.meters))
    connection = entries.connection
    device.set_unit_id(connection.line_of("id"), connection.get("id"))
    for source in entries.sources or [connection]:
        device.set_address(source.line, partial(_build_transport, source))
        for key in source:
            if option := _TIMING_OPTIONS.get(key.lower()):
                device.copy_timing(option, source, key, seconds_in)
    for source in entries.sources:
        device.report_unused(source)
        device.report_unused(source["register"])
    names: dict[_Value, str | None] = {}
    for value in entries.values:
        name = " ".join(value.path) if len(entries.meters) > 1 else value.path[-1]
        if any(names[part] is None for part in value.parts):
            device.skip_item(value.line, name, "one of its terms was skipped")
            continue
        parts = {"add": [names[part] for part in value.parts]} if value.parts else {}
        mapping = {"name": name, **value.mapping, **parts}
        if "unit" in mapping and (meaning := _infer_meaning(name)):
            mapping["meaning"] = meaning
        names[value] = device.take(value.line, mapping, interval_s)
    for (item, reason), line in entries.left_out.items():
        device.skip_item(line, item, reason)
    return device.device()


def _infer_meaning(name: str) -> str | None:
    """Return the standard name of a state of charge or phase value, for plausibility checks."""
    if name.rsplit(maxsplit=1)[-1] == "soc":
        return "battery_charge"
    # Other meters' phases may not sum to their power, because `pv` may also charge a battery.
    match = re.fullmatch(r"(grid )?(power|current|voltage)s ([123])", name)
    return match and f"{'grid_' if match[1] else ''}{match[2]}_l{match[3]}"


def _build_transport(source: YamlMapping) -> Transport:
    """Return a source's transport. evcc always uses RTU framing on serial lines and over UDP."""
    is_rtu = str(source.get("rtu")).lower() == "true"
    if port := source.get("device"):
        line = str(source.get("comset") or "8N1")  # data bits, parity, stop bits
        options: dict[str, Any] = {
            "bytesize": int(line[:1]),
            "parity": line[1:2],
            "stopbits": int(line[2:]),
        }
        return Serial(str(port), baudrate=int(source.get("baudrate") or 9600), **options)
    if not (source.get("uri") or source.get("host")):
        raise ValueError("the uri is empty; add the address, or pass a URL")
    endpoint = source.get("uri") or f"{source.get('host')}:{source.get('port') or 502}"
    if source.get("udp"):
        return transport_from_url(f"udp://{endpoint}?framing=rtu")
    return transport_from_url(f"{'rtu+tcp' if is_rtu else 'tcp'}://{endpoint}")
