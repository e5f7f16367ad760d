# SPDX-License-Identifier: Apache-2.0
"""Resolves ambiguous word order and address numbering by probing a device. It never writes."""

from __future__ import annotations

import itertools
import math
import re
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.errors import DeviceError, SchemaError

if TYPE_CHECKING:
    from heliograph.modboss.device import AsyncDevice
    from heliograph.modboss.importing.proposed_device_file import Proposal

_MAX_PROBED_VALUES: Final = 16
"""Maximum number of values read for each combination of options."""

# Plausible ranges by unit. A wrong word order or address rarely produces a value in range.
_PLAUSIBLE_RANGES: Final[dict[str, tuple[float, float]]] = {
    "V": (1, 1500),
    "Hz": (45, 65),
    "A": (-5000, 5000),
    "W": (-5e6, 5e6),
    "kW": (-5000, 5000),
    "V.A": (-5e6, 5e6),
    "var": (-5e6, 5e6),
    "Cel": (-50, 150),
    "%": (0, 100),
    "kW.h": (0, 1e8),
    "W.h": (0, 1e11),
}


async def resolve_open_options(proposal: Proposal, device: AsyncDevice[Any]) -> Proposal:
    """Read some values with each combination of open options, and choose the most plausible.

    The schema of `device` is ignored.
    """
    open_options = dict(proposal.open_options)
    if not open_options:
        return proposal
    names = _probe_names(proposal)
    scores = {}
    for choice in itertools.product(*open_options.values()):
        options = dict(zip(open_options, choice, strict=True))
        scores[choice] = await _score_reading(proposal, options, names, device)
    ranked = sorted(scores, key=lambda each: scores[each], reverse=True)
    best, second = ranked[:2]
    if scores[best] <= 0 or scores[best] == scores[second]:
        reason = "the device's values do not resolve the ambiguous settings"
        return proposal.with_resolved_options({}, [reason])
    found = dict(zip(open_options, best, strict=True))
    summary = ", ".join(f"{option} is {value}" for option, value in found.items())
    return proposal.with_resolved_options(
        found, [f"{summary}, since that makes the device's values plausible"]
    )


def _probe_names(proposal: Proposal) -> list[str]:
    """Select the most informative values: those with a known unit and several registers."""

    def probe_priority(mapping: dict[str, Any]) -> tuple[bool, bool]:
        is_multi_register = re.search("24|32|48|64", str(mapping.get("codec"))) is not None
        return mapping.get("unit") in _PLAUSIBLE_RANGES, is_multi_register

    mappings = [each for each in proposal.mappings if "codec" in each and each["codec"] != "text"]
    return [
        each["name"]
        for each in sorted(mappings, key=probe_priority, reverse=True)[:_MAX_PROBED_VALUES]
    ]


async def _score_reading(
    proposal: Proposal, options: dict[str, Any], names: list[str], device: AsyncDevice[Any]
) -> int:
    """Return the number of plausible values minus the implausible and unreadable ones."""
    from heliograph.modboss.operations import aread

    try:
        schema = proposal.schema(**options)
    except SchemaError:  # an address is below `first_address`
        return -len(names)
    try:
        values = await aread(
            schema, names, device.unit.read, on_refusal="split", on_decode_error="omit"
        )
    except DeviceError as error:
        if not error.refusal:
            raise
        return -len(names)
    refused = len(names) - len(values)
    return (
        sum(_plausibility(value, schema.mappings[name].unit) for name, value in values.items())
        - refused
    )


def _plausibility(value: Any, unit: str | None) -> int:
    """Return 1 for a plausible value, -1 for an implausible one, and 0 if inconclusive."""
    if not isinstance(value, int | float) or isinstance(value, bool) or value == 0:
        return 0
    if isinstance(value, float) and not (math.isfinite(value) and 1e-6 < abs(value) < 1e12):
        return -1
    if unit not in _PLAUSIBLE_RANGES:
        return 0
    low, high = _PLAUSIBLE_RANGES[unit]
    return 1 if low <= value <= high else -1
