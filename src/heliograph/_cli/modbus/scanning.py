# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus scan`: find the unit IDs that respond at an address."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.modbus.register_arguments import UNIT_ID, parse_ranges
from heliograph._cli.modbus.target import (
    SECONDS,
    check_unit,
    link_options,
    transport_of,
)
from heliograph._cli.output import Output, json_option, plural
lazy from heliograph.modboss import (
    CorruptReplyError,
    DesyncError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    Link,
    LinkLostError,
    ObjectType,
    ReplyTimeoutError,
    Unit,
)
lazy from heliograph.modboss._transports import with_other_framing

_MAX_RECONNECTS = 2
"""Maximum number of retries per unit after the server has closed the connection."""

_EPILOG = """\b
Examples:
  heliograph modbus scan rtu:///dev/ttyUSB0?baudrate=9600 --units 1-32
  heliograph modbus scan 127.0.0.1:1502 --units 1-3 --probe input:0
"""


@click.command(epilog=_EPILOG)
@click.argument("url")
@click.option("--units", default="1-247", show_default=True, help="IDs to try, as in 1-32,100.")
@click.option("--probe", default="holding:0", show_default=True, help="The address to read.")
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=SECONDS,
    default=0.5,
    show_default=True,
    help="Response timeout per unit.",
)
@link_options
@json_option
@click.pass_context
def scan(
    ctx: click.Context,
    /,
    url: str,
    units: str,
    probe: str,
    timeout: float,
    output: Output,
    **link: Any,
) -> None:
    """Find the units that respond at an address, using one read per unit ID.

    An exception response counts, unless it is a gateway reporting that the unit is absent.
    """
    ids = parse_units(ctx, units)
    transport = transport_of(ctx, url, timeout)
    for device_id in ids:
        check_unit(ctx, transport, device_id)
    ((object_type, (addresses, *_)),) = parse_ranges([probe]).items()
    output.note(f"Trying {plural(len(ids), 'unit')} at {transport}, {timeout:g} s each at most.")
    results: list[dict[str, Any]] = []

    async def run() -> int:
        timeouts = 0
        async for result in _probe_units(transport, ids, object_type, addresses, link):
            if result is None:
                timeouts += 1
                continue
            results.append(result)
            if not (output.json or output.rich):
                output.line(_format_result(result))
        return timeouts

    timeouts = asyncio.run(run())
    if output.json:
        output.document({"url": str(transport), "scanned": len(ids), "units": results})
    elif output.rich:
        output.table(("unit", "answer"), [_format_result(result).split("\t") for result in results])
    output.note(f"{plural(len(results), 'unit')} responded")
    if timeouts and transport.network != "serial":
        output.note(
            f"{plural(timeouts, 'unit')} timed out. A gateway that is still waiting for an absent "
            "unit hides the next ones, so if one is missing, set --timeout above the gateway's."
        )
    if not results:
        if (other := with_other_framing(transport)) is not None:
            scheme = str(other).partition(":")[0]
            output.note(f"The server may use {scheme}: heliograph modbus scan {other}")
        ctx.exit(ExitCode.FINDINGS)


def parse_units(ctx: click.Context, text: str) -> list[int]:
    """Parse a list of unit IDs and ranges, such as `1-32,100`."""
    ids: set[int] = set()
    for part in text.split(","):
        first, dash, last = part.strip().partition("-")
        try:
            start, end = (UNIT_ID.convert(bound, None, ctx) for bound in (first, last or first))
        except click.BadParameter:
            is_valid = False
        else:
            is_valid = start <= end
        if not is_valid or (dash and not last):
            text = f"{part!r} is not a valid unit ID or range; use a value like 1-32,100"
            raise click.BadParameter(text, ctx, param_hint="--units") from None
        ids.update(range(start, end + 1))
    return sorted(ids)


def _format_result(result: dict[str, Any]) -> str:
    text = result["error"] if result["error"] is not None else f"value {result['values']}"
    return f"{result['unit']}\t{text}"


async def _read_probe(unit: Unit, object_type: ObjectType, addresses: range) -> list[int]:
    """Read from a unit, retrying after a disconnect, which doesn't prove that it is absent."""
    for _ in range(_MAX_RECONNECTS):
        with suppress(LinkLostError):
            return await unit.read(object_type, addresses.start, len(addresses))
    return await unit.read(object_type, addresses.start, len(addresses))


async def _probe_units(
    transport: Any,
    ids: list[int],
    object_type: ObjectType,
    addresses: range,
    options: dict[str, Any],
) -> AsyncIterator[dict[str, Any] | None]:
    """Yield a result for each unit that responds, and None for each that times out."""
    specified = {option: value for option, value in options.items() if value is not None}
    async with Link(transport, **specified) as link:
        await link.connect()
        for device_id in ids:
            try:
                values = await _read_probe(link.unit(device_id), object_type, addresses)
            except ReplyTimeoutError, CorruptReplyError, DesyncError:
                yield None  # at most line noise or another unit's late response has arrived
            except GatewayPathError, GatewayTargetError, LinkLostError:
                continue  # some gateways close the connection if a unit is absent
            except ExceptionReplyError as refusal:
                yield {"unit": device_id, "values": None, "error": refusal.reason}
            else:
                yield {"unit": device_id, "values": values, "error": None}
