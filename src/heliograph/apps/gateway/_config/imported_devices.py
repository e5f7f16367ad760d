# SPDX-License-Identifier: Apache-2.0
"""Generates gateway file entries for devices imported from another application's configuration."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from heliograph._tools.importers.proposed_device_file import inline_yaml
from heliograph.apps.gateway._config.new_file import Entries
from heliograph.modboss._transports import transport_from_url, unit_problem
lazy from heliograph._tools.importers.configured_devices import ConfiguredDevice

_MAX_INTERVAL_S: Final = 86400.0
"""The longest poll interval that a gateway file allows."""
_LINE_WIDTH: Final = 100


def imported_entries(devices: Iterable[ConfiguredDevice]) -> Entries:
    """Return an entry for each device, referring to a device file of the same name.

    A device whose address or unit ID is missing or invalid is commented out, because a guess could
    reach a different device.
    """
    entries = Entries()
    for device in devices:
        if device.address is None or device.unit is None:
            missing_key = "address" if device.address is None else "unit"
            problem = f"the configuration does not specify its {missing_key}"
        else:
            problem = unit_problem(transport_from_url(device.address), device.unit)
        lines = list(_entry(device))
        if problem:
            entries.blanks.append(
                f"# {device.name}: {problem}; complete the entry and uncomment it"
            )
            entries.blanks += [f"#{line}" for line in lines]
        else:
            entries.devices[device.name] = lines
    if entries.blanks and not entries.devices:
        entries.blanks.append("# If the file has `devices: {}`, remove the braces, too.")
    return entries


def names_with_capped_interval(device: ConfiguredDevice) -> list[str]:
    """Return the names of the values whose interval exceeds the maximum and is shortened."""
    return [name for name, every in device.intervals.items() if every > _MAX_INTERVAL_S]


def _entry(device: ConfiguredDevice) -> Iterator[str]:
    yield f"  {device.name}:"
    yield f"    address: {device.address or 'tcp://HOST:PORT'}"
    if device.unit != 1:
        yield f"    unit: {'ID' if device.unit is None else device.unit}"
    yield f"    schema: {device.name}.yaml"
    by_interval: dict[float | None, list[str]] = {}
    for mapping in device.mappings:
        every = device.intervals.get(mapping["name"])
        if every is not None:
            every = min(every, _MAX_INTERVAL_S)
        by_interval.setdefault(every, []).append(mapping["name"])
    if set(by_interval) == {None}:
        return
    yield "    groups:"
    for every, names in by_interval.items():
        yield f"      {'others' if every is None else f'every-{every:g}-s'}:"
        if every is not None:
            yield f"        every: {every:g}"
        if len(by_interval) > 1:
            yield from _wrap_names("        names: [", [inline_yaml(name) for name in names])


def _wrap_names(line: str, names: list[str]) -> Iterator[str]:
    for name in names[:-1]:
        if len(line) + len(name) >= _LINE_WIDTH and not line.isspace():
            yield line.rstrip()
            line = " " * 10
        line += f"{name}, "
    yield f"{line}{names[-1]}]"
