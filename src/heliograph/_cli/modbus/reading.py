# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus read`: read a device's values once."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import asdict, replace
from shlex import quote
from typing import Any

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.modbus.target import Target, format_location, target_options
from heliograph._cli.modbus.values import format_value
from heliograph._cli.output import Output, json_option, plural
lazy from heliograph._plain import plain
lazy from heliograph._tools.plausibility import Doubt, lasting, summaries
lazy from heliograph.modboss import AsyncDevice, BadValueError, DecodeError, DeviceError, Reading
lazy from heliograph.modboss._transports import redact_password, with_other_framing
lazy from heliograph.modboss.faults import UnreachableError
lazy from heliograph.modboss.profiles import implausible
lazy from heliograph.modboss.sunspec import find_unit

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
    help="Unused addresses that may be read to merge two requests.",
)
@click.option("--partial", is_flag=True, help="Show the readable values even if others fail.")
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
    """Read values by name or address. Defaults to all readable values."""
    target = Target.of(ctx, url, names, schema=schema, unit=unit, **options)
    # Another model or firmware version may lack some of a profile's registers.
    partial = partial or bool(target.schema.schema_settings.about)
    url = redact_password(url)  # from here on, it is only used in hints
    search = (schema or "").lower() == "sunspec" and unit is None
    try:
        reading, responder, notes, implausible = asyncio.run(
            _read(target, max_gap=max_gap, partial=partial, search=search)
        )
    except DecodeError as error:
        others = "; --partial shows the others" if len(names) != 1 else ""
        output.fail(ctx, ExitCode.FINDINGS, f"{error}{others}")
    except DeviceError as error:
        other = with_other_framing(target.transport)
        if isinstance(error, TimeoutError) and other is not None:
            scheme = str(other).partition(":")[0]
            # A wrong unit ID has the same symptom, because most converters then don't respond.
            fix = f"`heliograph modbus scan {quote(url)}` finds the unit IDs on a line"
            text = f"{error}. Check --unit: {fix}. Or the server may use {scheme}: {other}"
            output.fail(ctx, ExitCode.TIMEOUT, text)
        is_profile = bool(target.schema.schema_settings.about)
        if not (is_profile and (error.refusal or error.reason == "illegal_function")):
            raise
        fix = f"Is it another model? `heliograph modbus identify {url}` suggests a profile"
        output.fail(ctx, ExitCode.FINDINGS, f"{error}. {fix}")
    wanted = (*reading, *reading.missing)
    if responder.schema is target.schema:
        mappings = target.schema.mappings
        wanted = names or tuple(name for name, mapping in mappings.items() if mapping.readable)
    elif not names:
        # A device implements only a few of the values that SunSpec defines.
        wanted = tuple(name for name in wanted if reading.get(name, "") is not None)
    target = responder
    if output.json:
        _print_json(output, target, wanted, reading, implausible)
    else:
        _print_table(output, target, wanted, reading)
    for note in notes.values():
        output.note(note)
    for _, text in summaries(implausible):
        output.note(f"Plausibility warning: {text}")
    if target.schema.schema_settings.about:
        reported = {warning.name for warning in implausible}
        unreported = {name: value for name, value in reading.items() if name not in reported}
        _warn_if_implausible(output, unreported, url)
    if reading.refused:
        output.note(f"{plural(len(reading.refused), 'value')} refused by the device")
    if reading.undecoded:
        output.note(f"{plural(len(reading.undecoded), 'value')} could not be decoded")
    if reading.missing:
        ctx.exit(ExitCode.FINDINGS)


def _warn_if_implausible(output: Output, reading: Mapping[str, Any], url: str) -> None:
    """Warn that the profile may be for another model if the values are implausible."""
    if suspects := implausible(reading):
        output.note(
            f"Implausible values: {', '.join(suspects)}. Is the profile for another model? "
            f"`heliograph modbus identify {url}` suggests one"
        )


async def _read(
    target: Target, *, max_gap: int, partial: bool, search: bool
) -> tuple[Reading, Target, Mapping[str, str], list[Doubt]]:
    """Return the reading, the device that responded, notes and plausibility warnings.

    For a SunSpec device, the schema is the discovered one and the notes list what it lacks.
    Implausible values are read again to rule out a change between two requests. With `search`,
    other unit IDs are tried if a SunSpec device does not respond.
    """
    options = {"on_refusal": "split", "on_decode_error": "omit"} if partial else {}
    async with target.device(max_gap=max_gap, **options) as device:
        responder: AsyncDevice[Any] = device
        try:
            reading = await responder.read(list(target.names) or "all")
        except BadValueError as error:  # caused by the device, so not a usage error
            raise DecodeError(*error.args) from None
        except DeviceError as error:
            # Some converters close the connection if the unit is absent.
            if not search or isinstance(error, UnreachableError):
                raise
            unit = await find_unit(device.link)
            if unit is None:
                raise
            responder = AsyncDevice(target.schema, device.link, unit)
            reading = await responder.read(list(target.names) or "all")
        notes = dict(getattr(responder, "notes", {}))
        if responder is not device:
            notes["unit"] = (
                f"Its SunSpec registers are at unit {responder.unit.device_id}: pass --unit"
            )
        implausible = await lasting(responder, reading, reading)
        actual = replace(target, schema=responder.schema, device_id=responder.unit.device_id)
        return reading, actual, notes, implausible


def _print_json(
    output: Output,
    target: Target,
    names: tuple[str, ...],
    reading: Reading,
    implausible: list[Doubt],
) -> None:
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
            **(
                {"doubts": [plain(asdict(warning)) for warning in implausible]}
                if implausible
                else {}
            ),
        }
    )


def _print_table(output: Output, target: Target, names: tuple[str, ...], reading: Reading) -> None:
    def row(name: str) -> tuple[str, str, str, str]:
        mapping = target.schema.mappings.get(name)
        if name in reading.refused:
            value = f"refused: {reading.refused[name]}"
        elif name in reading.undecoded:
            reason = reading.undecoded[name]
            value = f"missing: {getattr(reason, 'detail', reason)}"
        else:
            value = format_value(reading[name], mapping)
        if mapping is None:  # defined by SunSpec, but not implemented by this device
            return name, value, "", ""
        return name, value, mapping.unit or "", format_location(mapping)

    output.table(("name", "value", "unit", "where"), map(row, names))
