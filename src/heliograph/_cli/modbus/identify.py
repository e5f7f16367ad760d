# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus identify`: detect a device's model and suggest a profile."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from shlex import quote
from typing import Any

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.modbus.register_arguments import UNIT_ID
from heliograph._cli.modbus.target import (
    check_unit,
    link_options,
    search_timeout,
    transport_of,
)
from heliograph._cli.modbus.values import format_value
from heliograph._cli.output import Output, json_option
lazy from heliograph.modboss import (
    CorruptReplyError,
    DeviceError,
    Link,
    LinkLostError,
    ReplyTimeoutError,
)
lazy from heliograph.modboss._transports import full_url, with_other_framing
lazy from heliograph.modboss.faults import GatewayPathError, GatewayTargetError
lazy from heliograph.modboss.profiles import UNITS, Identification
lazy from heliograph.modboss.profiles import identify as identify_units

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
    results: list[Identification] = []
    try:
        transport, results = asyncio.run(_identify(transport, unit, link))
    except GatewayPathError, GatewayTargetError:
        if unit is not None:
            raise
    if output.json:
        output.document(
            {"url": str(transport), "identified": [_as_json(result) for result in results]}
        )
    else:
        for result in results:
            output.table(("unit", "finding", "about"), _rows(result))
    url = quote(full_url(transport))
    identified = [result for result in results if result.known]
    for result in identified:
        output.note(
            f"Read it: heliograph modbus read {url} --unit {result.unit} -s {_schema(result)}"
        )
    if identified:
        return
    if not results:
        output.note(f"No common unit ID responds; scan for it: heliograph modbus scan {url}")
    elif results[-1].candidates:
        last = results[-1]
        name = last.candidates[0].profile.name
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
    """Identify a device, in the other framing if necessary. Also return the transport used."""
    try:
        return transport, await _probe(transport, unit, options)
    except ReplyTimeoutError, LinkLostError, CorruptReplyError:
        if (other := with_other_framing(transport)) is None:
            raise
        with suppress(DeviceError):
            return other, await _probe(other, unit, options)
        raise


async def _probe(transport: Any, unit: int | None, options: Any) -> list[Identification]:
    units = [unit] if unit is not None else UNITS
    specified = {name: value for name, value in options.items() if value is not None}
    async with Link(transport, **specified) as link:
        return await identify_units(link, units)


def _schema(result: Identification) -> str:
    return "sunspec" if result.sunspec is not None else result.candidates[0].profile.name


def _rows(result: Identification) -> list[tuple[str, str, str]]:
    rows = []
    if result.sunspec is not None:
        about = {**result.sunspec, "models": " ".join(result.sunspec["models"])}
        rows.append(("sunspec", _format_values(about)))
    if result.device_identification:
        rows.append(("identification", _format_values(result.device_identification)))
    for candidate in result.candidates:
        word = "likely" if candidate.likely else "possible"
        rows.append(
            (
                f"{word}: {candidate.profile.name}",
                _format_values(candidate.evidence, candidate.profile.schema.mappings),
            )
        )
    return [(str(result.unit), *row) for row in rows or [("responds", "unknown device")]]


def _format_values(values: dict[str, Any], mappings: Mapping[str, Any] | None = None) -> str:
    texts = (
        (name, format_value(value, (mappings or {}).get(name))) for name, value in values.items()
    )
    return ", ".join(f"{name} {text}" for name, text in texts)


def _as_json(result: Identification) -> dict[str, Any]:
    return {
        "unit": result.unit,
        "sunspec": result.sunspec,
        "device_identification": result.device_identification,
        "candidates": [
            {
                "profile": candidate.profile.name,
                "likely": candidate.likely,
                "evidence": candidate.evidence,
            }
            for candidate in result.candidates
        ],
    }
