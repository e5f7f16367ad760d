# SPDX-License-Identifier: Apache-2.0
"""Write device files and gateway entries for devices imported from another tool."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from heliograph._cli.gateway_entries import add_devices
from heliograph._cli.modbus.imported_values import (
    IMPLAUSIBLE_PREFIX,
    NO_RULES_REASON,
    UNCHECKED_PREFIX,
    CheckResult,
    check,
)
from heliograph._cli.modbus.target import resolve_device
from heliograph._cli.output import Output, plural
from heliograph._util.files.reading_and_writing import write_bytes
lazy from heliograph._tools.importers.configured_devices import ConfiguredDevice
lazy from heliograph._tools.plausibility import Plausibility
lazy from heliograph.modboss import Schema, SchemaError
lazy from heliograph.modboss._transports import full_url

_MAX_LISTED: Final = 20
"""The maximum number of messages of one kind to print."""
_GATEWAY_FILE: Final = "gateway.yaml"


class _GatewayEntry(NamedTuple):
    """A device in an existing gateway file."""

    endpoint: tuple[str, int]
    """Its address and unit ID."""
    value_names: Collection[str]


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
    entries = {} if directory is None else _existing_entries(directory / _GATEWAY_FILE)
    devices = _with_unique_names(ctx, _with_defaults(ctx, devices, url, unit), directory, entries)
    devices = [_with_duplicate_remarks(device, entries) for device in devices]
    described = [device for device in devices if device.mappings]
    files: dict[str, Path] = {}
    if directory is not None:
        files = {device.name: directory / f"{device.name}.yaml" for device in described}
    elif path is not None and len(described) == 1:
        renamed = dataclasses.replace(described[0], name=Path(path).stem)
        devices = [renamed if device.mappings else device for device in devices]
        described = [renamed]
        files = {renamed.name: Path(path)}
    elif path is not None and described:
        text = f"{plural(len(described), 'device')} need a directory; specify one, such as plant"
        raise click.BadParameter(text, ctx, param_hint="--output")
    checked = {device.name: _check(ctx, device, link) for device in described if link is not None}
    for device in described:
        if device.name in files:
            files[device.name].parent.mkdir(parents=True, exist_ok=True)
            write_bytes(files[device.name], device.dumps().encode())
    if output.json:
        output.document(
            {
                "program": program,
                "gateway": None if directory is None else str(directory / _GATEWAY_FILE),
                "devices": [
                    {
                        "name": device.name,
                        "path": str(files[device.name]) if device.name in files else None,
                        "address": device.address,
                        "unit": device.unit,
                        "mappings": len(device.mappings),
                        "to_check": list(device.remarks),
                        "left_out": list(device.left_out),
                        **_as_json(checked.get(device.name)),
                        "file": device.dumps(),
                    }
                    for device in devices
                ],
            }
        )
    elif path is None:
        output.line("---\n".join(device.dumps() for device in described).rstrip("\n"))
    for device in devices:
        print_truncated(output, f"{device.name}: to check", device.remarks)
        print_truncated(output, f"{device.name}: omitted", device.left_out)
        where = f" in {files[device.name]}" if device.name in files else ""
        output.note(f"{device.name}: {plural(len(device.mappings), 'value')}{where}")
    if not described:
        output.note("No values could be imported, so nothing was written.")
        ctx.exit(1)
    if directory is not None:
        _add_to_gateway(ctx, directory / _GATEWAY_FILE, described, output)
    for name, (implausible, unchecked, compared) in checked.items():
        print_truncated(output, f"{name}: {IMPLAUSIBLE_PREFIX}", implausible)
        if unchecked:
            output.note(f"{name}: {UNCHECKED_PREFIX}: {unchecked}")
        elif not implausible:
            output.note(f"{name}: {compared}. All values are plausible")
    output.note("Imported files are drafts: compare their readings with the other tool's.")
    if link is None:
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
    result = []
    for original in devices:
        device = original
        if device.unit is None and unit is not None:
            device = device.completed(unit=unit)
        if device.address is None and url is not None:
            transport, _ = resolve_device(ctx, url, Schema, device.unit, None)
            device = device.completed(address=full_url(transport))
        result.append(device)

    # A default applies to every device that needs it, even if they are on different hosts or buses.
    for index, (original, device) in enumerate(zip(devices, result, strict=True)):
        if _endpoint(device) is None or _endpoint(original) is not None:
            continue
        if others := [
            other.name
            for other in result
            if other is not device and _endpoint(other) == _endpoint(device)
        ]:
            remark = (
                f"URL or --unit gives it the same address and unit ID as {', '.join(others)}; "
                f"if it is a different device, correct its entry in {_GATEWAY_FILE}"
            )
            result[index] = _with_remark(device, remark)
    return result


def _endpoint(device: ConfiguredDevice) -> tuple[str, int] | None:
    """Return a device's address and unit ID, or None if either is unknown."""
    if device.address is None or device.unit is None:
        return None
    return device.address, device.unit


def _with_remark(device: ConfiguredDevice, remark: str) -> ConfiguredDevice:
    return dataclasses.replace(device, remarks=[*device.remarks, remark])


def _shares_values(device: ConfiguredDevice, names: Collection[str]) -> bool:
    return any(mapping["name"] in names for mapping in device.mappings)


def _with_duplicate_remarks(
    device: ConfiguredDevice, entries: Mapping[str, _GatewayEntry]
) -> ConfiguredDevice:
    """Add a remark for each gateway entry that reads this device's values under another name."""
    for name, entry in entries.items():
        if entry.endpoint == _endpoint(device) and _shares_values(device, entry.value_names):
            remark = (
                f"the gateway's device {name} already reads values with these names at this "
                "address and unit ID; remove one of the two, or they are exported twice"
            )
            device = _with_remark(device, remark)
    return device


def _with_unique_names(
    ctx: click.Context,
    devices: Sequence[ConfiguredDevice],
    directory: Path | None,
    entries: Mapping[str, _GatewayEntry],
) -> list[ConfiguredDevice]:
    """Append a number to device names that clash with each other or with the directory's files.

    A device that was already imported is rejected, since a gateway would export its values twice.
    """
    files = {} if directory is None else {file.stem: file for file in directory.glob("*.yaml")}
    taken = {Path(_GATEWAY_FILE).stem, *entries, *files}
    result = []
    duplicates = []
    for device in devices:
        name = device.name
        number = 1
        while name in taken:
            if name in files and _is_import_of(device, files[name], entries.get(name)):
                duplicates.append(str(files[name]))
            number += 1
            name = f"{device.name}-{number}"
        taken.add(name)
        result.append(dataclasses.replace(device, name=name))
    if duplicates:
        text = (
            f"{', '.join(dict.fromkeys(duplicates))}: already imported; remove what you don't need"
        )
        raise click.BadParameter(f"{text}, or choose another directory", ctx, param_hint="--output")
    return result


def _existing_entries(file: Path) -> Mapping[str, _GatewayEntry]:
    """Return the devices in a gateway file by name, if the file exists."""
    try:
        from heliograph.apps.gateway import load  # noqa: PLC0415 - needs an extra
    except ImportError:
        return {}  # reported by `_add_to_gateway`
    configured = load(file).devices if file.exists() else {}
    return {
        name: _GatewayEntry((full_url(device.transport), device.unit), device.schema.mappings)
        for name, device in configured.items()
    }


def _is_import_of(device: ConfiguredDevice, file: Path, entry: _GatewayEntry | None) -> bool:
    """Return whether a file shares values with the device, and has no other address or unit ID."""
    try:
        schema = Schema.from_file(file)
    except SchemaError:
        return False  # not a device file
    if entry is None:
        has_other_address = False
        unit = schema.schema_settings.connection.unit
    else:
        address, unit = entry.endpoint
        has_other_address = device.address not in {None, address}
    has_other_unit = unit is not None and device.unit not in {None, unit}
    return not (has_other_address or has_other_unit) and _shares_values(device, schema.mappings)


def _add_to_gateway(
    ctx: click.Context, file: Path, devices: Sequence[ConfiguredDevice], output: Output
) -> None:
    try:
        from heliograph.apps.gateway._config.imported_devices import (  # noqa: PLC0415 - needs an extra
            imported_entries,
            names_with_capped_interval,
        )
        from heliograph.apps.gateway._config.new_file import new_file  # noqa: PLC0415 - needs an extra
    except ImportError as error:
        output.note(f"{file} is not written: {error}")
        return
    entries = imported_entries(devices)
    if not file.exists():
        write_bytes(file, new_file(entries).encode())
    elif entries.devices:
        add_devices(ctx, str(file), entries.devices, output)
    for line in entries.blanks:
        output.note(line)
    for device in devices:
        if names := names_with_capped_interval(device):
            reason = "read once a day, which is a gateway's longest interval"
            output.note(f"{device.name}: to check: {', '.join(names)}: {reason}")
    output.note(f"{file}: {plural(len(entries.devices), 'new device')}")


def _print_check_hint(
    file: Path | None, devices: Sequence[ConfiguredDevice], output: Output
) -> None:
    """Explain how to check the values, and list the devices that cannot be checked."""
    later = "" if file is None else f" To check them now: heliograph doctor {file}"
    output.note(f"No device was read; with --read, an import checks the values.{later}")
    if unknown := [device.name for device in devices if not Plausibility(_schema(device).mappings)]:
        output.note(f"{', '.join(unknown)} cannot be checked: {NO_RULES_REASON}")


def print_truncated(output: Output, heading: str, lines: Sequence[str]) -> None:
    """Print the first few messages and the number of remaining ones."""
    for line in lines[:_MAX_LISTED]:
        output.note(f"{heading}: {line}")
    if (omitted_count := len(lines) - _MAX_LISTED) > 0:
        output.note(f"{heading}: {omitted_count} more; --json lists all")
