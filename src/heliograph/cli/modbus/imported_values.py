# SPDX-License-Identifier: Apache-2.0
"""Plausibility checks that read a device with a freshly imported device file."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from heliograph.cli.modbus.target import resolve_device

if TYPE_CHECKING:
    from heliograph.modboss import AsyncDevice, Schema
    from heliograph.modboss.plausibility import Doubt

IMPLAUSIBLE_PREFIX: Final = "Plausibility warning"
UNCHECKED_PREFIX: Final = "The values were not checked"
NO_RULES_REASON: Final = (
    "no unit or name identifies a quantity; add a key such as `meaning: voltage`"
)


class CheckResult(NamedTuple):
    """The implausible values of a device, or the reason why it was not checked."""

    implausible: list[str]
    unchecked: str = ""
    compared: str = ""
    """A message with the number of cross-checked values. The rest only have range checks."""


def check(
    ctx: click.Context, schema: type[Schema], url: str, unit: int | None, link: dict[str, Any]
) -> CheckResult:
    """Read and check all values of a device. A failed read is reported instead of raised.

    `link` holds keyword arguments for `AsyncDevice`, including `timeout`.
    """
    from heliograph.modboss import AsyncDevice, ModbossError
    from heliograph.modboss.plausibility import Plausibility, summaries

    if not (rules := Plausibility(schema.mappings)):
        return CheckResult([], NO_RULES_REASON)
    compared = f"Values that can be compared with others: {len(rules.compared)}"
    try:
        device = AsyncDevice(
            schema, *resolve_device(ctx, url, schema, unit, link["timeout"]), **link
        )
        implausible = [text for _, text in summaries(asyncio.run(_inspect_device(device)))]
        return CheckResult(implausible, compared=f"{compared} of {len(schema.mappings)}")
    except (click.ClickException, ModbossError, OSError) as error:
        return CheckResult([], str(error))


async def _inspect_device(device: AsyncDevice[Any]) -> list[Doubt]:
    from heliograph.modboss.plausibility import inspect

    async with device:
        return await inspect(device)
