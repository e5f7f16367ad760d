# SPDX-License-Identifier: Apache-2.0
"""Plausibility checks that read a device with a freshly imported device file."""

from __future__ import annotations

import asyncio
from typing import Any, Final, NamedTuple

import click

from heliograph._cli.modbus.target import resolve_device
lazy from heliograph._tools.plausibility import Doubt, Plausibility, lasting, summaries
lazy from heliograph.modboss import AsyncDevice, ModbossError, Schema

IMPLAUSIBLE_PREFIX: Final = "Plausibility warning"
UNCHECKED_PREFIX: Final = "The values were not checked"
NO_RULES_REASON: Final = (
    "no unit or name identifies a quantity; add a key such as `meaning: voltage`"
)


class CheckResult(NamedTuple):
    """The implausible values of a device, and the reason why any were not checked."""

    implausible: list[str]
    unchecked: str = ""
    compared: str = ""
    """A message with the number of cross-checked values. The rest only have range checks."""


def check(
    ctx: click.Context, schema: type[Schema], url: str, unit: int | None, link: dict[str, Any]
) -> CheckResult:
    """Read and check the readable values of a device. A failed read is reported instead of raised.

    `link` holds keyword arguments for `AsyncDevice`, including `timeout`.
    """
    rules = Plausibility(schema.mappings)
    try:
        device = AsyncDevice(
            schema, *resolve_device(ctx, url, schema, unit, link["timeout"]), **link
        )
        warnings, unread = asyncio.run(_inspect_device(device))
    except (click.ClickException, ModbossError, OSError) as error:
        return CheckResult([], str(error))
    reasons = [f"{', '.join(unread)} could not be read"] if unread else []
    if not rules:
        reasons.append(NO_RULES_REASON)
    elif unread:
        reasons.append("only the others were checked")
    return CheckResult(
        [text for _, text in summaries(warnings)],
        "; ".join(reasons),
        f"Values that can be compared with others: {len(rules.compared)} of {len(schema.mappings)}",
    )


async def _inspect_device(device: AsyncDevice[Any]) -> tuple[list[Doubt], list[str]]:
    """Return the plausibility warnings, and the names of the values that could not be read."""
    async with device:
        values = await device.read("all", on_refusal="split", on_decode_error="omit")
        readable = [name for name, mapping in device.schema.mappings.items() if mapping.readable]
        unread = [name for name in readable if name not in values]
        return await lasting(device, values, values), unread
