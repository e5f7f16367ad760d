# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus identify`: detect a device's model and suggest a profile."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from heliograph.cli.exit_codes import ExitCode
from heliograph.cli.modbus.register_arguments import UNIT_ID
from heliograph.cli.modbus.target import (
    check_unit,
    link_options,
    search_timeout,
    transport_of,
)
from heliograph.cli.modbus.values import format_value
from heliograph.cli.output import json_option

if TYPE_CHECKING:
    from collections.abc import Mapping

    from heliograph.cli.output import Output
    from heliograph.modboss.profiles import Identification

_EPILOG = """\b
Examples:
  heliograph modbus identify 127.0.0.1:1502
  heliograph modbus identify rtu:///dev/ttyUSB0?baudrate=9600 --unit 3
"""


@click.command(epilog=_EPILOG)
@click.argument("url")
@click.option("--unit", "-u", type=UNIT_ID, help="Unit ID.  [default: try the common ones]")
@search_timeout
@link_options
@json_option
@click.pass_context
def identify(
    ctx: click.Context, /, url: str, unit: int | None, timeout: float, output: Output, **link: Any
) -> None:
    """Detect a device's model and show how to read it.

    Reads the SunSpec marker, the device identification and each profile's registers. It never
    writes to the device.
    """
    transport = transport_of(ctx, url, timeout)
    if unit is not None:
        check_unit(ctx, transport, unit)
    from heliograph.modboss.faults import GatewayPathError, GatewayTargetError
    from heliograph.modboss.transports import full_url

    found: list[Identification] = []
    try:
        transport, found = asyncio.run(_identify(transport, unit, link))
    except (GatewayPathError, GatewayTargetError):
        if unit is not None:
            raise
    if output.json:
        output.document({"url": str(transport), "identified": [_as_json(each) for each in found]})
    for each in found if not output.json else ():
        output.table(("unit", "finding", "about"), _rows(each))
    url = quote(full_url(transport))
    known = [each for each in found if each.known]
    for each in known:
        output.note(f"Read it: heliograph modbus read {url} --unit {each.unit} -s {_schema(each)}")
    if known:
        return
    if not found:
        output.note(f"No common unit ID responds; scan for it: heliograph modbus scan {url}")
    elif found[-1].candidates:
        last, name = found[-1], found[-1].candidates[0].profile.name
        output.note(
            f"Not sure. Compare with the device's display: heliograph modbus read {url} "
            f"--unit {last.unit} -s {name}"
        )
    else:
        output.note("No profile matches; `heliograph modbus profiles` lists the available ones")
    ctx.exit(ExitCode.FINDINGS)


async def _identify(
    transport: Any, unit: int | None, options: Any
) -> tuple[Any, list[Identification]]:
    """Identify a device, trying the other framing on a timeout. Also return the transport used."""
    from heliograph.modboss import DeviceError, ReplyTimeoutError
    from heliograph.modboss.transports import with_other_framing

    try:
        return transport, await _probe(transport, unit, options)
    except ReplyTimeoutError:
        if (other := with_other_framing(transport)) is None:
            raise
        with suppress(DeviceError):
            return other, await _probe(other, unit, options)
        raise


async def _probe(transport: Any, unit: int | None, options: Any) -> list[Identification]:
    from heliograph.modboss import Link
    from heliograph.modboss.profiles import UNITS
    from heliograph.modboss.profiles import identify as identify_units

    units = [unit] if unit is not None else UNITS
    if transport.network == "serial":
        units = [each for each in units if each]  # 0 is the broadcast address on a serial line
    specified = {name: value for name, value in options.items() if value is not None}
    async with Link(transport, **specified) as link:
        return await identify_units(link, units)


def _schema(found: Identification) -> str:
    return "sunspec" if found.sunspec is not None else found.candidates[0].profile.name


def _rows(found: Identification) -> list[tuple[str, str, str]]:
    rows = []
    if found.sunspec is not None:
        about = {**found.sunspec, "models": " ".join(found.sunspec["models"])}
        rows.append(("sunspec", _format_values(about)))
    if found.device_identification:
        rows.append(("identification", _format_values(found.device_identification)))
    for each in found.candidates:
        word = "likely" if each.likely else "possible"
        rows.append(
            (
                f"{word}: {each.profile.name}",
                _format_values(each.evidence, each.profile.schema.mappings),
            )
        )
    return [(str(found.unit), *row) for row in rows or [("responds", "unknown device")]]


def _format_values(values: dict[str, Any], mappings: Mapping[str, Any] | None = None) -> str:
    found = (
        (name, format_value(value, (mappings or {}).get(name))) for name, value in values.items()
    )
    return ", ".join(f"{name} {text}" for name, text in found)


def _as_json(found: Identification) -> dict[str, Any]:
    return {
        "unit": found.unit,
        "sunspec": found.sunspec,
        "says": found.device_identification,
        "candidates": [
            {"profile": each.profile.name, "likely": each.likely, "evidence": each.evidence}
            for each in found.candidates
        ],
    }
