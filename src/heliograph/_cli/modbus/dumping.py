# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus dump` and `diff`: save and compare register snapshots."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.modbus.register_arguments import load_schema, parse_ranges
from heliograph._cli.modbus.target import (
    resolve_device,
    schema_option,
    target_options,
)
from heliograph._cli.modbus.values import format_value
from heliograph._cli.new_files import NewFile
from heliograph._cli.output import Output, json_option, plural
lazy from heliograph._plain import plain
lazy from heliograph.modboss import AsyncDevice, DeviceError, Schema, is_transient
lazy from heliograph.modboss.snapshot import Snapshot, adump
lazy from heliograph.modboss.snapshot import diff as differences

_DUMP_EPILOG = """\b
Examples:
  heliograph modbus dump 127.0.0.1:1502 input:0-99 holding:0x00-0x63 -o boiler.json
  heliograph modbus dump 127.0.0.1:1502 -s heliograph.modboss.sample:Boiler
"""

_DIFF_EPILOG = """\b
Examples:
  heliograph modbus diff before.json after.json --schema boiler.yaml
"""


@click.command(epilog=_DUMP_EPILOG)
@click.argument("url")
@click.argument("ranges", metavar="[TYPE:FIRST-LAST]...", nargs=-1)
@target_options
@click.option(
    "--output",
    "-o",
    "path",
    metavar="FILE",
    type=NewFile(),
    help="Output file.  [default: standard output]",
)
@json_option
@click.pass_context
def dump(
    ctx: click.Context,
    /,
    url: str,
    ranges: tuple[str, ...],
    schema: str | None,
    unit: int | None,
    timeout: float | None,
    attempts: int,
    path: str | None,
    output: Output,
    **link: Any,
) -> None:
    """Save a device's raw registers, selected by a schema or by address ranges.

    Addresses that the device rejects are recorded. `serve` can simulate a device from the dump.
    """
    if (schema is None) == (not ranges):
        raise click.UsageError("specify what to read: either ranges or a --schema", ctx)
    schema_type = load_schema(schema) if schema is not None else Schema
    transport, device_id = resolve_device(ctx, url, schema_type, unit, timeout)
    device = AsyncDevice(schema_type, transport, device_id, timeout=timeout, **link)
    selection: Any = schema_type if schema is not None else parse_ranges(ranges)
    snapshot = asyncio.run(_take_snapshot(selection, device, str(transport), attempts))
    if path is not None:
        snapshot.save(path)
    count = sum(map(len, snapshot.objects.values()))
    refused = sum(map(len, snapshot.refused.values()))
    if output.json:
        output.document({"path": path, "snapshot": json.loads(snapshot.dumps())})
    elif path is None:
        output.line(snapshot.dumps().rstrip("\n"))
    suffix = f", {plural(refused, 'address', 'addresses')} refused" if refused else ""
    where = f" saved to {path}" if path is not None else ""
    output.note(f"{plural(count, 'value')}{where}{suffix}")


async def _take_snapshot(
    selection: Any, device: AsyncDevice[Any], source: str, attempts: int
) -> Snapshot:
    async with device:
        unit = device.unit

        async def read(object_type: Any, address: int, count: int) -> list[int]:
            for _ in range(attempts - 1):
                try:
                    return await unit.read(object_type, address, count)
                except DeviceError as error:
                    if not is_transient(error):
                        raise
            return await unit.read(object_type, address, count)

        if device.finds_names:  # the register layout is discovered from the device
            selection = await device.registers()  # type: ignore[attr-defined]  # such a device has it
        return await adump(selection, read, source=source, device_id=unit.device_id)


@click.command(epilog=_DIFF_EPILOG)
@click.argument("before", type=click.Path(dir_okay=False))
@click.argument("after", type=click.Path(dir_okay=False))
@schema_option
@json_option
@click.pass_context
def diff(ctx: click.Context, before: str, after: str, schema: str | None, output: Output) -> None:
    """Compare two dumps. Exits with 1 if they differ."""
    schema_type = load_schema(schema) if schema is not None else None
    changes = differences(Snapshot.load(before), Snapshot.load(after), schema_type)
    if output.json:
        output.document(
            {
                "changes": [
                    {
                        "name": change.name,
                        "object_type": change.object_type,
                        "address": change.addresses.start,
                        "count": len(change.addresses),
                        "before": list(change.before),
                        "after": list(change.after),
                        "value_before": plain(change.value_before),
                        "value_after": plain(change.value_after),
                    }
                    for change in changes
                ]
            }
        )
    else:

        def format_side(value: Any, integers: tuple[int | None, ...]) -> str:
            if value is not None:
                return format_value(value)
            return " ".join("missing" if raw is None else str(raw) for raw in integers)

        output.table(
            ("name", "where", "before", "after"),
            [
                (
                    change.name or "",
                    f"{change.object_type}:{change.addresses.start}"
                    + (f"-{change.addresses.stop - 1}" if len(change.addresses) > 1 else ""),
                    format_side(change.value_before, change.before),
                    format_side(change.value_after, change.after),
                )
                for change in changes
            ],
        )
    if changes:
        ctx.exit(ExitCode.FINDINGS)
