# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus write`: write values to a device."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping as MappingOf
from typing import Any

import click

from heliograph._cli.modbus.target import SECONDS, Target, format_location, target_options
from heliograph._cli.modbus.values import assignments, format_value
from heliograph._cli.output import Output, json_option
lazy from heliograph.modboss import AsyncDevice, Mapping, ModbossError
lazy from heliograph.modboss._schemas.value_parsing import parse_for_mapping
lazy from heliograph.modboss.sunspec._sunspec_device import AsyncSunSpecDevice

_EPILOG = """\b
Examples:
  heliograph modbus write 127.0.0.1:1502 holding:0:int16:scale=0.1=21.5
  heliograph modbus write 127.0.0.1:1502 -s heliograph.modboss.sample:Boiler setpoint=60 --verify
  heliograph modbus write 127.0.0.1:1502 -s sunspec 123.WMaxLimPct=60 123.WMaxLim_Ena=ENABLED
"""


@click.command(epilog=_EPILOG)
@click.argument("url")
@click.argument("values", metavar="NAME=VALUE...", nargs=-1, required=True)
@target_options
@click.option("--verify", is_flag=True, help="Read back and compare.")
@click.option(
    "--settling-time",
    metavar="SECONDS",
    type=SECONDS,
    help="With --verify, how long the device may take to apply the write.",
)
@click.option("--partial", is_flag=True, help="Continue if the device rejects some values.")
@click.option(
    "--no-single-writes",
    "single_writes",
    flag_value=False,
    default=True,
    help="Use only function codes 15 and 16.",
)
@json_option
@click.pass_context
def write(
    ctx: click.Context,
    /,
    url: str,
    values: tuple[str, ...],
    verify: bool,
    settling_time: float | None,
    partial: bool,
    single_writes: bool,
    output: Output,
    **options: Any,
) -> None:
    """Write values to a device, by name or address.

    A value is a number, true, false, on, off, a date or time, now, a JSON list or object (such as
    '["alarm"]' for flags or '{"speed": 3}' for bit fields), or a string. To change one flag or bit
    field and preserve the others, use status.alarm=on or holding:14:bit=3=on.
    """
    if settling_time is not None and not verify:
        raise click.UsageError("--settling-time requires --verify", ctx)
    pairs = assignments(values, addresses=options["schema"] is None)
    target = Target.of(ctx, url, [name for name, _ in pairs], **options)
    device = target.device(single_writes=single_writes, on_refusal="split" if partial else "raise")
    try:
        mappings, parsed_values = asyncio.run(
            _write(device, pairs, verify=verify, settling_time=settling_time or 0.0)
        )
    except ModbossError:
        raise
    except ValueError as error:  # the raw codec passes on values that don't fit a register
        raise click.UsageError(str(error), ctx) from None
    if device.unit.broadcasts:
        output.note("Unit 0 is the broadcast address, so no device confirms the write.")
    if output.json:
        written = [
            {
                "name": name,
                "object_type": mappings[name].object_type,
                "address": mappings[name].starting_address,
                "count": mappings[name].address_count,
            }
            for name, _ in pairs
        ]
        output.document({"device": target.about, "written": written, "verified": verify})
        return
    rows = [
        (
            name,
            _as_written(mappings[name], value),
            mappings[name].unit or "",
            format_location(mappings[name]),
        )
        for name, value in parsed_values.items()
    ]
    output.table(("name", "written", "unit", "where"), rows)


def _as_written(mapping: Mapping, value: Any) -> str:
    """Format the value after encoding, which may have rounded it."""
    encoded = mapping.encode(value)
    return format_value(mapping.decode(encoded) if mapping.decoder is not None else value)


async def _write(
    device: AsyncDevice[Any], pairs: list[tuple[str, str]], *, verify: bool, settling_time: float
) -> tuple[MappingOf[str, Mapping], dict[str, Any]]:
    """Parse and write the values. Return the mappings and the parsed values."""
    async with device:
        schema = device.schema
        if isinstance(device, AsyncSunSpecDevice):
            schema = await device.writable([name for name, _ in pairs])
        mappings = schema.mappings
        # Unknown names are passed through so that `device.write` reports them.
        values = {
            name: parse_for_mapping(mappings[name], text) if name in mappings else text
            for name, text in pairs
        }
        await device.write(values, verify=verify, settling_time=settling_time)
        return mappings, values
