# SPDX-License-Identifier: Apache-2.0
"""The common model for devices imported from other tools' configuration files.

Each tool has a module with a single function, `read(text, path)`. It returns the file's devices,
or None if the file doesn't belong to that tool. If the file belongs to the tool but is invalid, it
raises `TableError` with the line number and a suggested fix.

An importer creates a `Collected` for each device, and then calls `take` for each supported value
and `skip_item` for each unsupported one. Both need the value's line number, which
`foreign_yaml.read_yaml` preserves for YAML. Finally, it passes each table that it has read to
`report_unused`, along with the keys that are known to be irrelevant, so that no other key is
dropped silently.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, Final

from heliograph._tools.importers.cells import CASE_SENSITIVE_UNITS, ucum
from heliograph._tools.importers.proposed_device_file import device_file
from heliograph.modboss._schemas.schema import Schema
from heliograph.modboss._transports import Transport, full_url
from heliograph.modboss.errors import SchemaError
from heliograph.modboss.profiles._classification import default_display_name
lazy from heliograph._tools.importers.foreign_yaml import YamlMapping

_MAX_DELAY_S: Final = 3600


@dataclass(frozen=True, slots=True)
class ConfiguredDevice:
    """A device imported from another tool's configuration."""

    name: str
    """The name of its device file and of its entry in a gateway configuration."""
    address: str | None
    """A URL for `transport_from_url`, such as `tcp://host:port`, or None if unspecified."""
    unit: int | None
    mappings: Sequence[dict[str, Any]]
    """Arguments for `Schema.from_mappings`. All mappings are read-only."""
    options: dict[str, Any]
    """The options of the schema."""
    intervals: Mapping[str, float]
    """The polling interval in seconds by mapping name, where the file specifies one.

    It is infinite for a value that the other tool does not poll.
    """
    left_out: Sequence[str]
    """What a device file cannot express, each with its line number and the reason."""
    remarks: Sequence[str] = ()
    """Notes for the user to review."""
    missing: Mapping[str, str] = field(default_factory=dict)
    """The remarks that ask the user for the `address` or the `unit`, by that attribute's name."""

    def completed(self, **supplied: Any) -> ConfiguredDevice:
        """Return a copy with this `address` or `unit`, and without the remarks that ask for it."""
        obsolete = {self.missing.get(key) for key in supplied}
        return replace(
            self, remarks=[remark for remark in self.remarks if remark not in obsolete], **supplied
        )

    def dumps(self) -> str:
        """Return the device file as YAML."""
        remarks = [f"To check: {remark}" for remark in self.remarks]
        remarks += [f"Omitted: {omission}" for omission in self.left_out]
        options = {**self.options}
        if self.unit is not None:  # otherwise, `modbus read --schema` would query unit 1
            options["connection"] = {**options.get("connection", {}), "unit": self.unit}
        return device_file(self.name, remarks, options, self.mappings)


@dataclass(slots=True)
class Collected:
    """A builder that collects one device's settings and mappings."""

    name: str
    address: str | None = None
    unit: int | None = None
    options: dict[str, Any] = field(default_factory=dict)
    """The options of the schema. Set them before the first `take`."""
    mappings: list[dict[str, Any]] = field(default_factory=list)
    intervals: dict[str, float] = field(default_factory=dict)
    left_out: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    has_display_names: bool = False
    """Whether the other tool shows the values' names to users, so that they must not change."""
    _missing: dict[str, str] = field(default_factory=dict)
    _unused_keys: dict[str, list[int]] = field(default_factory=dict)
    """The lines on which each unused key occurs."""
    _names: set[str] = field(default_factory=set)
    _occupied_addresses: set[tuple[str, int]] = field(default_factory=set)

    def take(self, line: int, mapping: dict[str, Any], every: float | None = None) -> str | None:
        """Add a mapping, and return its final name, or None if it is invalid and was skipped.

        A duplicate name gets a numeric suffix, a mapping that overlaps another is marked `shared`,
        and the unit is converted to UCUM. `every` is the polling interval in seconds.
        """
        mapping_name = mapping["name"]
        if (unit := mapping.get("unit")) and unit not in CASE_SENSITIVE_UNITS:
            mapping = {**mapping, "unit": ucum(unit) or unit}
        numbered = (
            mapping_name if number == 1 else f"{mapping_name} {number}" for number in count(1)
        )
        name = next(candidate for candidate in numbered if candidate not in self._names)
        mapping = {**mapping, "name": name}
        if self.has_display_names and default_display_name(name) != name:
            mapping["display_name"] = name
        parts = [other for other in self.mappings if other["name"] in mapping.get("add", ())]
        try:
            built = Schema.from_mappings("device", [*parts, mapping], **self.options).mappings[name]
        except SchemaError as error:
            self.skip_item(line, mapping_name, error.faults[0].text)
            return None
        addresses = {
            (built.object_type, address) for address in built.addresses if "address" in mapping
        }
        if addresses & self._occupied_addresses:
            mapping["shared"] = True
        self._occupied_addresses |= addresses
        self._names.add(name)
        self.mappings.append(mapping)
        if every:
            self.intervals[name] = every
        return name

    def set_unit_id(self, line: int, unit: Any) -> None:
        """Set the device's unit ID, or add a remark if the ID is invalid."""
        if type(unit) is int and 0 <= unit <= 255:
            self.unit = unit
        elif unit is not None:
            self.ask_for("unit", line, f"invalid unit ID {unit!r}; expected 0 to 255")

    def set_address(self, line: int, build_transport: Callable[[], Transport]) -> None:
        """Set the device's address, or report it if it is invalid or conflicts with another."""
        try:
            address = full_url(build_transport())
        except (TypeError, ValueError) as error:
            self.ask_for("address", line, str(error))
            return
        self.address = self.address or address
        if address != self.address:
            self.skip_item(line, f"the address {address}", f"the device uses {self.address}")

    def ask_for(self, attribute: str, line: int, text: str) -> None:
        """Add a remark that applies until the user supplies the `address` or the `unit`."""
        if attribute not in self._missing:
            self._missing[attribute] = f"line {line}: {text}"
            self.remarks.append(self._missing[attribute])

    def set_timing(self, option: str, seconds: float) -> None:
        """Set a timeout or delay in the device file's `connection`. The longest one applies."""
        if seconds > self.options.get("connection", {}).get(option, 0):
            self.options.setdefault("connection", {})[option] = seconds

    def copy_timing(
        self, option: str, table: YamlMapping, key: str, to_seconds: Callable[[Any], float | None]
    ) -> None:
        """Pass a key's duration to `set_timing`, or report the key if that is not possible."""
        if (value := table.get(key)) is None:
            return
        seconds = to_seconds(value)
        if seconds is not None and 0 <= seconds <= _MAX_DELAY_S:
            self.set_timing(option, seconds)
        else:
            reason = f"expected a duration of up to an hour; set `{option}` in the gateway's file"
            self.skip_item(table.line_of(key), f"{key} is {value}", reason)

    def report_unused(self, table: YamlMapping, irrelevant: Collection[str] = ()) -> None:
        """Report the keys of a table that were not looked up, except for the irrelevant ones."""
        for key in table.unused_keys():
            if key not in irrelevant:
                self._unused_keys.setdefault(key, []).append(table.line_of(key))

    def skip_item(self, line: int, item: str, reason: str) -> None:
        """Record a value or key that a device file cannot express, and the reason."""
        self.left_out.append(f"line {line}: {item}: {reason}")

    def device(self) -> ConfiguredDevice:
        """Build the device, reducing its name to characters that a gateway file allows."""
        ascii_name = unicodedata.normalize("NFKD", self.name).encode("ascii", "ignore").decode()
        unused = [
            f"line {first}{f' and {len(others)} more' if others else ''}: {key}: "
            "this key is not imported"
            for key, (first, *others) in self._unused_keys.items()
        ]
        return ConfiguredDevice(
            re.sub(r"[^A-Za-z0-9]+", "-", ascii_name).strip("-").lower() or "device",
            self.address,
            self.unit,
            self.mappings,
            self.options,
            self.intervals,
            [*dict.fromkeys(self.left_out), *unused],
            self.remarks,
            self._missing,
        )


def seconds_from(number: Any, per_second: int = 1) -> float | None:
    """Convert a bare number, which may be quoted, to seconds. Return None for anything else."""
    try:
        seconds = float(str(number)) / per_second
    except ValueError:
        return None
    return int(seconds) if seconds.is_integer() else seconds


def distinct_names(paths: Sequence[tuple[str, ...]]) -> list[str]:
    """Name each value by the last part of its path, adding the parts that resolve duplicates.

    `("grid", "power")` and `("battery", "power")` become `grid power` and `battery power`.
    """
    by_name: dict[str, list[tuple[str, ...]]] = {}
    for path in paths:
        by_name.setdefault(path[-1], []).append(path)
    names = []
    for path in paths:
        others = by_name[path[-1]]
        distinguishing = [
            part
            for index, part in enumerate(path[:-1])
            if any(other[index : index + 1] != (part,) for other in others)
        ]
        names.append(" ".join([*distinguishing, path[-1]]))
    return names
