# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus read`."""

from __future__ import annotations

import asyncio
from dataclasses import asdict, replace
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from heliograph.cli.exit_codes import ExitCode
from heliograph.cli.modbus.target import Target, place, target_options
from heliograph.cli.modbus.values import shown
from heliograph.cli.output import json_option, plural

if TYPE_CHECKING:
    from collections.abc import Mapping

    from heliograph.cli.output import Output
    from heliograph.modboss import Reading, Schema
    from heliograph.modboss.plausibility import Doubt

_EPILOG = """\b
Examples:
  heliograph modbus read 127.0.0.1:1502 input:0:int16:scale=0.1 input:1
  heliograph modbus read 127.0.0.1:1502 -s heliograph.modboss.sample:Boiler flow_temp
  heliograph modbus read 127.0.0.1:1502 -s sunspec
  heliograph modbus read rtu:///dev/ttyUSB0 --unit 3 holding:100:uint32:word_order=little
"""


@click.command(epilog=_EPILOG)
@click.argument("url")
@click.argument("names", metavar="[NAME|ADDRESS]...", nargs=-1)
@target_options
@click.option(
    "--max-gap",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="Addresses that may be read in vain to save a request.",
)
@click.option("--partial", is_flag=True, help="Show what can be read, and why the rest is missing.")
@json_option
@click.pass_context
def read(
    ctx: click.Context,
    /,
    url: str,
    names: tuple[str, ...],
    schema: str | None,
    unit: int | None,
    max_gap: int,
    partial: bool,
    output: Output,
    **options: Any,
) -> None:
    """Read values of a device, by name or address; without any, all that can be read."""
    target = Target.of(ctx, url, names, schema=schema, unit=unit, **options)
    # Another model, or another firmware, may lack a part of what a profile has.
    partial = partial or bool(target.schema.schema_settings.about)
    from heliograph.modboss import DecodeError, DeviceError
    from heliograph.modboss.plausibility import summaries
    from heliograph.modboss.transports import otherwise, redact_password

    url = redact_password(url)  # from here on, it is only used in hints
    search = schema == "sunspec" and unit is None
    try:
        reading, found, notes, doubts = asyncio.run(
            _read(target, max_gap=max_gap, partial=partial, search=search)
        )
    except DecodeError as error:
        others = "; --partial shows the others" if len(names) != 1 else ""
        output.fail(ctx, ExitCode.FINDINGS, f"{error}{others}")
    except DeviceError as error:
        other = otherwise(target.transport)
        if isinstance(error, TimeoutError) and other is not None:
            scheme = str(other).partition(":")[0]
            text = f"{error}. Perhaps what listens there speaks {scheme}: {other}"
            if target.transport.framing != "mbap":  # no unit of a line answers for another one
                fix = f"`heliograph modbus scan {quote(url)}` finds the ids of a line"
                text = f"{error}. {fix}. Or what listens there speaks {scheme}: {other}"
            output.fail(ctx, ExitCode.TIMEOUT, text)
        known = bool(target.schema.schema_settings.about)
        if not (known and (error.refusal or error.reason == "illegal_function")):
            raise
        fix = f"Is it another model? `heliograph modbus identify {url}` says which profile fits"
        output.fail(ctx, ExitCode.FINDINGS, f"{error}. {fix}")
    wanted = (*reading, *reading.missing)
    if found is target.schema:
        wanted = names or tuple(n for n, each in found.mappings.items() if each.readable)
    elif not names:
        # Of the many values that SunSpec knows, a device has few.
        wanted = tuple(name for name in wanted if reading.get(name, "") is not None)
    target = replace(target, schema=found)
    if output.json:
        _document(output, target, wanted, reading, doubts)
    else:
        _table(output, target, wanted, reading)
    for note in notes.values():
        output.note(note)
    for _, text in summaries(doubts):
        output.note(f"Perhaps the device file is wrong: {text}")
    if target.schema.schema_settings.about:
        _doubt(output, {n: v for n, v in reading.items() if n not in {d.name for d in doubts}}, url)
    if reading.refused:
        output.note(f"{plural(len(reading.refused), 'value')} refused by the device")
    if reading.undecoded:
        output.note(f"{plural(len(reading.undecoded), 'value')} without meaning")
    if reading.missing:
        ctx.exit(ExitCode.FINDINGS)


def _doubt(output: Output, reading: Mapping[str, Any], url: str) -> None:
    """Say that a profile is for another device, if its values look like it."""
    from heliograph.modboss.profiles import implausible

    if strange := implausible(reading):
        output.note(
            f"No device has such values: {', '.join(strange)}. Is the profile for another model? "
            f"`heliograph modbus identify {url}` says which one fits"
        )


async def _read(
    target: Target, *, max_gap: int, partial: bool, search: bool
) -> tuple[Reading, type[Schema], Mapping[str, str], list[Doubt]]:
    """Read values; a SunSpec device has a schema of its own then, and notes on what it lacks.

    What cannot be right is read again, so that no change between two requests is taken for it.

    With `search`, other unit ids are tried if a SunSpec device does not answer at this one.
    """
    from heliograph.modboss import AsyncDevice, BadValueError, DecodeError, DeviceError
    from heliograph.modboss.plausibility import lasting
    from heliograph.modboss.sunspec import find_unit

    options = {"on_refusal": "split", "on_decode_error": "omit"} if partial else {}
    async with target.device(max_gap=max_gap, **options) as device:
        asked: AsyncDevice[Any] = device
        try:
            reading = await asked.read(list(target.names) or "all")
        except BadValueError as error:  # the device's fault, and not that of the command's caller
            raise DecodeError(*error.args) from None
        except DeviceError as error:
            if not search or isinstance(error, ConnectionError):
                raise
            unit = await find_unit(device.link)
            if unit is None:
                raise
            asked = AsyncDevice(target.schema, device.link, unit)
            reading = await asked.read(list(target.names) or "all")
        notes = dict(getattr(asked, "notes", {}))
        if asked is not device:
            notes["unit"] = f"Its SunSpec registers are at unit {asked.unit.device_id}: give --unit"
        doubts = await lasting(asked, reading, reading)
        return reading, asked.schema, notes, doubts


def _document(
    output: Output,
    target: Target,
    names: tuple[str, ...],
    reading: Reading,
    doubts: list[Doubt],
) -> None:
    from heliograph.plain import plain

    missing = reading.missing
    output.document(
        {
            "device": target.about,
            "values": [
                {
                    "name": name,
                    "object_type": mapping and mapping.object_type,
                    "address": mapping and mapping.starting_address,
                    "count": mapping and mapping.address_count,
                    "value": plain(reading.get(name)),
                    "unit": mapping and mapping.unit,
                    "refused": plain(reading.refused.get(name)),
                    "missing": str(missing[name]) if name in missing else None,
                }
                for name, mapping in ((name, target.schema.mappings.get(name)) for name in names)
            ],
            **({"doubts": [asdict(each) for each in doubts]} if doubts else {}),
        }
    )


def _table(output: Output, target: Target, names: tuple[str, ...], reading: Reading) -> None:
    def row(name: str) -> tuple[str, str, str, str]:
        mapping = target.schema.mappings.get(name)
        if name in reading.refused:
            value = f"refused: {reading.refused[name]}"
        elif name in reading.undecoded:
            reason = reading.undecoded[name]
            value = f"missing: {getattr(reason, 'detail', reason)}"
        else:
            value = shown(reading[name], mapping)
        if mapping is None:  # SunSpec has it, and this device does not
            return name, value, "", ""
        return name, value, mapping.unit or "", place(mapping)

    output.table(("name", "value", "unit", "where"), map(row, names))
