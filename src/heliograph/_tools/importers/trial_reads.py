# SPDX-License-Identifier: Apache-2.0
"""Resolves ambiguous word order and address numbering by probing a device. It never writes."""

from __future__ import annotations

import itertools
import math
import re
from typing import Any, Final, NamedTuple

from heliograph.modboss._engine.retrying import DEFAULT_RETRY
from heliograph.modboss.errors import DeviceError, SchemaError
from heliograph.modboss.faults import UnreachableError
lazy from heliograph._tools.importers.proposed_device_file import Proposal
lazy from heliograph.modboss._device import AsyncDevice
lazy from heliograph.modboss._operations import aread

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


class _Score(NamedTuple):
    """How plausible a device's values are with one combination of options."""

    points: int
    """The number of plausible values minus the implausible and unreadable ones."""
    idle_values: int = 0
    """The number of zeros that an idle device would report, such as 0 W."""

    def beats(self, other: _Score) -> bool:
        """Return whether this score is higher, whether or not zeros count as plausible.

        A zero may come from an idle device or from an unused register at a wrong address.
        """
        return (
            self.points > max(other.points, 0)
            and self.points + self.idle_values > other.points + other.idle_values
        )


async def resolve_open_options(proposal: Proposal, device: AsyncDevice[Any]) -> Proposal:
    """Read some values with each combination of open options, and choose the most plausible.

    An option stays open unless all the best combinations agree on it. The schema of `device` is
    ignored.

    Raises:
        DeviceError: The device is unreachable, or reads failed and no combination succeeded.
    """
    open_options = dict(proposal.open_options)
    if not open_options:
        return proposal
    names = _probe_names(proposal)
    unreadable = _Score(-len(names))
    scores = {}
    failure: DeviceError | None = None
    for choice in itertools.product(*open_options.values()):
        options = dict(zip(open_options, choice, strict=True))
        try:
            scores[choice] = await _score_reading(proposal, options, names, device)
        except UnreachableError:
            raise
        except DeviceError as error:
            # At unmapped addresses, some devices use other exception codes, time out or disconnect.
            scores[choice] = unreadable
            if failure is None and not error.refusal:
                failure = error
    if failure is not None and set(scores.values()) == {unreadable}:
        raise failure
    best_choices = [
        choice
        for choice, score in scores.items()
        if not any(other.beats(score) for other in scores.values())
    ]
    resolved = {
        option: values[0]
        for option, values in zip(open_options, zip(*best_choices, strict=True), strict=True)
        if len(set(values)) == 1
    }
    if not resolved:
        reason = "the device's values do not resolve the ambiguous settings"
        return proposal.with_resolved_options({}, [reason])
    summary = ", ".join(f"{option} is {value}" for option, value in resolved.items())
    return proposal.with_resolved_options(
        resolved, [f"{summary}, since that makes the device's values plausible"]
    )


def _probe_names(proposal: Proposal) -> list[str]:
    """Select the most informative values: those with a known unit and several registers."""

    def probe_priority(mapping: dict[str, Any]) -> tuple[bool, bool]:
        is_multi_register = re.search("24|32|48|64", str(mapping.get("codec"))) is not None
        return mapping.get("unit") in _PLAUSIBLE_RANGES, is_multi_register

    mappings = [
        mapping
        for mapping in proposal.mappings
        if mapping.get("codec", "text") != "text" and mapping.get("mode") != "w"
    ]
    return [
        mapping["name"]
        for mapping in sorted(mappings, key=probe_priority, reverse=True)[:_MAX_PROBED_VALUES]
    ]


async def _score_reading(
    proposal: Proposal, options: dict[str, Any], names: list[str], device: AsyncDevice[Any]
) -> _Score:
    """Read the named values with these options, and score them."""
    try:
        schema = proposal.schema(**options)
    except SchemaError:  # an address is below `first_address`
        return _Score(-len(names))
    # Retry, so that a single lost response doesn't rule out the correct options.
    values = await aread(
        schema,
        names,
        device.unit.read,
        on_refusal="split",
        on_decode_error="omit",
        retry=DEFAULT_RETRY,
    )
    points = len(values) - len(names)
    idle_values = 0
    for name, value in values.items():
        unit = schema.mappings[name].unit
        points += _plausibility(value, unit)
        if value == 0 and unit in _PLAUSIBLE_RANGES and _PLAUSIBLE_RANGES[unit][0] <= 0:
            idle_values += 1
    return _Score(points, idle_values)


def _plausibility(value: Any, unit: str | None) -> int:
    """Return 1 for a plausible value, -1 for an implausible one, and 0 if inconclusive."""
    if not isinstance(value, int | float) or isinstance(value, bool) or value == 0:
        return 0
    if isinstance(value, float) and not (math.isfinite(value) and 1e-6 < abs(value) < 1e12):
        return -1
    if unit not in _PLAUSIBLE_RANGES:
        return 0
    low, high = _PLAUSIBLE_RANGES[unit]
    if unit == "Hz" and 0 < value < low:  # a motor drive can have any low frequency
        return 0
    return 1 if low <= value <= high else -1
