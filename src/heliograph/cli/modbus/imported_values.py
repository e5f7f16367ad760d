# SPDX-License-Identifier: Apache-2.0
"""Reads a device by the device file that an import has made, and finds what cannot be right."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from heliograph.cli.modbus.target import reached

if TYPE_CHECKING:
    from heliograph.modboss import AsyncDevice, Schema
    from heliograph.modboss.plausibility import Doubt

WRONG: Final = "Perhaps the device file is wrong"
UNCHECKED: Final = "The values were not checked"
UNKNOWN: Final = "no unit or name says what a value is; add a key such as `meaning: voltage`"


class Checked(NamedTuple):
    """The doubts about the values of a device, or why there can be none."""

    wrong: list[str]
    unchecked: str = ""
    compared: str = ""
    """Says how many values the rules compare with others. The rest has only limits to keep."""


def check(
    ctx: click.Context, schema: type[Schema], url: str, unit: int | None, link: dict[str, Any]
) -> Checked:
    """Read all values of a device. One that gives none does not end the import.

    `link` has the keywords of `AsyncDevice`, with `timeout`.
    """
    from heliograph.modboss import AsyncDevice, ModbossError
    from heliograph.modboss.plausibility import Plausibility, summaries

    if not (rules := Plausibility(schema.mappings)):
        return Checked([], UNKNOWN)
    compared = f"Values that can be compared with others: {len(rules.compared)}"
    try:
        device = AsyncDevice(schema, *reached(ctx, url, schema, unit, link["timeout"]), **link)
        wrong = [text for _, text in summaries(asyncio.run(_doubts(device)))]
        return Checked(wrong, compared=f"{compared} of {len(schema.mappings)}")
    except (click.ClickException, ModbossError, OSError) as error:
        return Checked([], str(error))


async def _doubts(device: AsyncDevice[Any]) -> list[Doubt]:
    from heliograph.modboss.plausibility import inspect

    async with device:
        return await inspect(device)
