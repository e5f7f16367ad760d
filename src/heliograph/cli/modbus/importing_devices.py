# SPDX-License-Identifier: Apache-2.0
"""Write device files and gateway entries for devices imported from another tool."""

from __future__ import annotations

import dataclasses
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph._util.files.reading_and_writing import write_bytes
from heliograph.cli.gateway_entries import add_devices
from heliograph.cli.modbus.imported_values import (
    IMPLAUSIBLE_PREFIX,
    NO_RULES_REASON,
    UNCHECKED_PREFIX,
    CheckResult,
    check,
)
from heliograph.cli.modbus.target import resolve_device
from heliograph.cli.output import plural

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from heliograph.cli.output import Output
    from heliograph.modboss import Schema
    from heliograph.modboss.importing.configured_devices import ConfiguredDevice

_MAX_LISTED: Final = 20
"""The maximum number of messages of one kind to print."""
_GATEWAY_FILE: Final = "gateway.yaml"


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
    """Write a device file for each device, and add the devices to the gateway file next to them.

    `url` and `unit` apply to devices whose configuration omits them. If `link` (keyword arguments
    for `AsyncDevice`) is given, each device is read. Otherwise nothing is sent, because an imported
    file may point to any host.
    """
    directory = None if path is None or _is_file(path) else Path(path)
    devices = _with_unique_names(ctx, _with_defaults(ctx, devices, url, unit), directory)
    described = [each for each in devices if each.mappings]
    files: dict[str, Path] = {}
    if directory is not None:
        files = {each.name: directory / f"{each.name}.yaml" for each in described}
    elif path is not None and len(described) == 1:
        devices = described = [dataclasses.replace(described[0], name=Path(path).stem)]
        files = {described[0].name: Path(path)}
    elif path is not None:
        text = f"{plural(len(described), 'device')} need a directory; specify one, such as plant"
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
                "gateway": None if directory is None else str(directory / _GATEWAY_FILE),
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
        print_truncated(output, f"{each.name}: to check", each.remarks)
        print_truncated(output, f"{each.name}: omitted", each.left_out)
        where = f" in {files[each.name]}" if each.name in files else ""
        output.note(f"{each.name}: {plural(len(each.mappings), 'value')}{where}")
    if directory is not None and described:
        _add_to_gateway(ctx, directory / _GATEWAY_FILE, described, output)
    for name, (implausible, unchecked, compared) in checked.items():
        print_truncated(output, f"{name}: {IMPLAUSIBLE_PREFIX}", implausible)
        if not implausible:
            success_message = f"{compared}. All values are plausible"
            output.note(
                f"{name}: {UNCHECKED_PREFIX}: {unchecked}"
                if unchecked
                else f"{name}: {success_message}"
            )
    if link is None and described:
        _print_check_hint(
            None if directory is None else directory / _GATEWAY_FILE, described, output
        )


def _check(ctx: click.Context, device: ConfiguredDevice, link: dict[str, Any]) -> CheckResult:
    # Don't guess the address or unit, because a different device could respond.
    if device.address is None:
        return CheckResult([], "the configuration has no address for it; pass URL")
    if device.unit is None:
        return CheckResult([], "the configuration has no unit ID for it; pass --unit")
    return check(ctx, _schema(device), device.address, device.unit, link)


def _schema(device: ConfiguredDevice) -> type[Schema]:
    from heliograph.modboss import Schema

    return Schema.from_mappings(device.name, device.mappings, **device.options)


def _as_json(checked: CheckResult | None) -> dict[str, Any]:
    if checked is None:
        return {}
    return {"wrong_values": checked.implausible, "not_checked": checked.unchecked or None}


def _is_file(path: str) -> bool:
    return Path(path).suffix.lower() in {".yaml", ".yml"} and not Path(path).is_dir()


def _with_defaults(
    ctx: click.Context, devices: Sequence[ConfiguredDevice], url: str | None, unit: int | None
) -> list[ConfiguredDevice]:
    from heliograph.modboss import Schema
    from heliograph.modboss.transports import full_url

    result = []
    for each in devices:
        device = each
        if device.unit is None and unit is not None:
            device = device.completed(unit=unit)
        if device.address is None and url is not None:
            transport, _ = resolve_device(ctx, url, Schema, device.unit, None)
            device = device.completed(address=full_url(transport))
        result.append(device)
    return result


def _with_unique_names(
    ctx: click.Context, devices: Sequence[ConfiguredDevice], directory: Path | None
) -> list[ConfiguredDevice]:
    """Append a number to device names that clash with each other or with the directory's files.

    A device that was already imported is rejected, since a gateway would export its values twice.
    """
    entries = {} if directory is None else _existing_entries(directory / _GATEWAY_FILE)
    files = {} if directory is None else {each.stem: each for each in directory.glob("*.yaml")}
    taken = {Path(_GATEWAY_FILE).stem, *entries, *files}
    result, duplicates = [], []
    for each in devices:
        name, number = each.name, 1
        while name in taken:
            if name in files and _is_import_of(each, files[name], entries.get(name)):
                duplicates.append(str(files[name]))
            number += 1
            name = f"{each.name}-{number}"
        taken.add(name)
        result.append(dataclasses.replace(each, name=name))
    if duplicates:
        text = (
            f"{', '.join(dict.fromkeys(duplicates))}: already imported; remove what you don't need"
        )
        raise click.BadParameter(f"{text}, or choose another directory", ctx, param_hint="--output")
    return result


def _existing_entries(file: Path) -> Mapping[str, tuple[str, int]]:
    """Return the address and unit ID of each device in a gateway file, if the file exists."""
    from heliograph.modboss.transports import full_url

    try:
        from heliograph.apps.gateway import load
    except ImportError:
        return {}  # reported by `_add_to_gateway`
    found = load(file).devices if file.exists() else {}
    return {name: (full_url(each.transport), each.unit) for name, each in found.items()}


def _is_import_of(device: ConfiguredDevice, file: Path, place: tuple[str, int] | None) -> bool:
    """Return whether a file shares values with the device and is not used at another address."""
    from heliograph.modboss import Schema, SchemaError

    if device.address is not None and place not in {None, (device.address, device.unit)}:
        return False
    try:
        names = Schema.from_file(file).mappings
    except SchemaError:
        return False  # not a device file
    return any(each["name"] in names for each in device.mappings)


def _add_to_gateway(
    ctx: click.Context, file: Path, devices: Sequence[ConfiguredDevice], output: Output
) -> None:
    try:
        from heliograph.apps.gateway.config.imported_devices import (
            imported_entries,
            names_with_capped_interval,
        )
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
        if names := names_with_capped_interval(each):
            reason = "read once a day, which is a gateway's longest interval"
            output.note(f"{each.name}: to check: {', '.join(names)}: {reason}")
    output.note(f"{file}: {plural(len(found.devices), 'new device')}")


def _print_check_hint(
    file: Path | None, devices: Sequence[ConfiguredDevice], output: Output
) -> None:
    """Explain how to check the values, and list the devices that cannot be checked."""
    from heliograph.modboss.plausibility import Plausibility

    later = "" if file is None else f" To check them now: heliograph doctor {file}"
    output.note(f"No device was read; with --read, an import checks the values.{later}")
    if unknown := [each.name for each in devices if not Plausibility(_schema(each).mappings)]:
        output.note(f"{', '.join(unknown)} cannot be checked: {NO_RULES_REASON}")


def print_truncated(output: Output, heading: str, lines: Sequence[str]) -> None:
    """Print the first few messages and the number of remaining ones."""
    for each in lines[:_MAX_LISTED]:
        output.note(f"{heading}: {each}")
    if (omitted_count := len(lines) - _MAX_LISTED) > 0:
        output.note(f"{heading}: {omitted_count} more; --json lists all")
