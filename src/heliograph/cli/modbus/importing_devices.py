# SPDX-License-Identifier: Apache-2.0
"""Writes the device files and the gateway's entries of another program's devices."""

from __future__ import annotations

import dataclasses
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph._util.files.reading_and_writing import write_bytes
from heliograph.cli.gateway_entries import add_devices
from heliograph.cli.modbus.imported_values import UNCHECKED, UNKNOWN, WRONG, Checked, check
from heliograph.cli.modbus.target import reached
from heliograph.cli.output import plural

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from heliograph.cli.output import Output
    from heliograph.modboss import Schema
    from heliograph.modboss.importing.configured_devices import ConfiguredDevice

_SHOWN: Final = 20
"""Most values in doubt, and most rows left out, that are shown. Ours to choose."""
_GATEWAY: Final = "gateway.yaml"


def import_devices(
    ctx: click.Context,
    program: str,
    devices: Sequence[ConfiguredDevice],
    url: str | None,
    unit: int | None,
    path: str | None,
    output: Output,
    link: dict[str, Any] | None,
) -> None:
    """Write a device file for each device, and add them all to the gateway's file beside these.

    `url` and `unit` are for devices of which the configuration does not say them. With `link`,
    the keywords of `AsyncDevice`, each device is read. Without it nothing is sent, since a file may
    name hosts anywhere.
    """
    folder = None if path is None or _is_file(path) else Path(path)
    devices = _named(ctx, _completed(ctx, devices, url, unit), folder)
    described = [each for each in devices if each.mappings]
    files: dict[str, Path] = {}
    if folder is not None:
        files = {each.name: folder / f"{each.name}.yaml" for each in described}
    elif path is not None and len(described) == 1:
        devices = described = [dataclasses.replace(described[0], name=Path(path).stem)]
        files = {described[0].name: Path(path)}
    elif path is not None:
        text = f"{plural(len(described), 'device')} need a folder; name one, such as plant"
        raise click.BadParameter(text, ctx, param_hint="--output")
    checked = {each.name: _check(ctx, each, link) for each in described if link is not None}
    for each in described:
        if each.name in files:
            files[each.name].parent.mkdir(parents=True, exist_ok=True)
            write_bytes(files[each.name], each.dumps().encode())
    if output.json:
        output.document(
            {
                "program": program,
                "gateway": None if folder is None else str(folder / _GATEWAY),
                "devices": [
                    {
                        "name": each.name,
                        "path": str(files[each.name]) if each.name in files else None,
                        "address": each.address,
                        "unit": each.unit,
                        "mappings": len(each.mappings),
                        "to_check": list(each.remarks),
                        "left_out": list(each.left_out),
                        **_as_json(checked.get(each.name)),
                        "file": each.dumps(),
                    }
                    for each in devices
                ],
            }
        )
    elif path is None:
        output.line("---\n".join(each.dumps() for each in described).rstrip("\n"))
    for each in devices:
        list_some(output, f"{each.name}: to check", each.remarks)
        list_some(output, f"{each.name}: left out", each.left_out)
        where = f" in {files[each.name]}" if each.name in files else ""
        output.note(f"{each.name}: {plural(len(each.mappings), 'value')}{where}")
    if folder is not None and described:
        _add_to_gateway(ctx, folder / _GATEWAY, described, output)
    for name, (wrong, unchecked, compared) in checked.items():
        list_some(output, f"{name}: {WRONG}", wrong)
        if not wrong:
            fine = f"{compared}. No value breaks a rule"
            output.note(f"{name}: {UNCHECKED}: {unchecked}" if unchecked else f"{name}: {fine}")
    if link is None and described:
        _say_how_to_check(None if folder is None else folder / _GATEWAY, described, output)


def _check(ctx: click.Context, device: ConfiguredDevice, link: dict[str, Any]) -> Checked:
    # With a guessed address or unit, another device could answer.
    if device.address is None:
        return Checked([], "the configuration does not say its address; give URL")
    if device.unit is None:
        return Checked([], "the configuration does not say its unit; give --unit")
    return check(ctx, _schema(device), device.address, device.unit, link)


def _schema(device: ConfiguredDevice) -> type[Schema]:
    from heliograph.modboss import Schema

    return Schema.from_mappings(device.name, device.mappings, **device.options)


def _as_json(checked: Checked | None) -> dict[str, Any]:
    if checked is None:
        return {}
    return {"wrong_values": checked.wrong, "not_checked": checked.unchecked or None}


def _is_file(path: str) -> bool:
    return Path(path).suffix.lower() in {".yaml", ".yml"} and not Path(path).is_dir()


def _completed(
    ctx: click.Context, devices: Sequence[ConfiguredDevice], url: str | None, unit: int | None
) -> list[ConfiguredDevice]:
    from heliograph.modboss import Schema
    from heliograph.modboss.transports import full_url

    made = []
    for each in devices:
        device = each
        if device.unit is None and unit is not None:
            device = dataclasses.replace(device, unit=unit)
        if device.address is None and url is not None:
            transport, _ = reached(ctx, url, Schema, device.unit, None)
            device = dataclasses.replace(device, address=full_url(transport))
        made.append(device)
    return made


def _named(
    ctx: click.Context, devices: Sequence[ConfiguredDevice], folder: Path | None
) -> list[ConfiguredDevice]:
    """Give a device a number if another one has its name, among these or in the folder.

    A device that was imported before is refused: a gateway would export its values twice.
    """
    entries = {} if folder is None else _entries(folder / _GATEWAY)
    files = {} if folder is None else {each.stem: each for each in folder.glob("*.yaml")}
    taken = {Path(_GATEWAY).stem, *entries, *files}
    made, again = [], []
    for each in devices:
        name, number = each.name, 1
        while name in taken:
            if name in files and _is_import_of(each, files[name], entries.get(name)):
                again.append(str(files[name]))
            number += 1
            name = f"{each.name}-{number}"
        taken.add(name)
        made.append(dataclasses.replace(each, name=name))
    if again:
        text = f"{', '.join(dict.fromkeys(again))}: there already; remove what you don't need"
        raise click.BadParameter(f"{text}, or name another folder", ctx, param_hint="--output")
    return made


def _entries(file: Path) -> Mapping[str, tuple[str, int]]:
    """Return the address and the unit of each device of a gateway's file, if there is one."""
    from heliograph.modboss.transports import full_url

    try:
        from heliograph.apps.gateway import load
    except ImportError:
        return {}  # `_add_to_gateway` says so
    found = load(file).devices if file.exists() else {}
    return {name: (full_url(each.transport), each.unit) for name, each in found.items()}


def _is_import_of(device: ConfiguredDevice, file: Path, place: tuple[str, int] | None) -> bool:
    """Say whether a file has values of this device, and the gateway reads it at no other place."""
    from heliograph.modboss import Schema, SchemaError

    if device.address is not None and place not in {None, (device.address, device.unit)}:
        return False
    try:
        names = Schema.from_file(file).mappings
    except SchemaError:
        return False  # no device file
    return any(each["name"] in names for each in device.mappings)


def _add_to_gateway(
    ctx: click.Context, file: Path, devices: Sequence[ConfiguredDevice], output: Output
) -> None:
    try:
        from heliograph.apps.gateway.config.imported_devices import imported_entries, read_sooner
        from heliograph.apps.gateway.config.new_file import new_file
    except ImportError as error:
        output.note(f"{file} is not written: {error}")
        return
    found = imported_entries(devices)
    if not file.exists():
        write_bytes(file, new_file(found).encode())
    elif found.devices:
        add_devices(ctx, str(file), found.devices, output)
    for line in found.blanks:
        output.note(line)
    for each in devices:
        if names := read_sooner(each):
            why = "read once a day, since a gateway has no longer interval"
            output.note(f"{each.name}: to check: {', '.join(names)}: {why}")
    output.note(f"{file}: {plural(len(found.devices), 'new device')}")


def _say_how_to_check(
    file: Path | None, devices: Sequence[ConfiguredDevice], output: Output
) -> None:
    """Say how values are checked, and which devices would pass without a check."""
    from heliograph.modboss.plausibility import Plausibility

    later = "" if file is None else f" To check them now: heliograph doctor {file}"
    output.note(f"No device was read; with --read, an import checks the values.{later}")
    if unknown := [each.name for each in devices if not Plausibility(_schema(each).mappings)]:
        output.note(f"{', '.join(unknown)} cannot be checked: {UNKNOWN}")


def list_some(output: Output, what: str, lines: Sequence[str]) -> None:
    """Print the first of many messages."""
    for each in lines[:_SHOWN]:
        output.note(f"{what}: {each}")
    if (more := len(lines) - _SHOWN) > 0:
        output.note(f"{what}: {more} more; --json lists all")
