# SPDX-License-Identifier: Apache-2.0
"""Normalizes imported names and units to the vocabulary that the profiles share."""

from __future__ import annotations

from fractions import Fraction
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.profiles.vocabulary import QUANTITIES, meaning, usual_words

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

_PREFIXED: Final[Mapping[str, tuple[str, Fraction]]] = MappingProxyType(
    {
        "%": ("1", Fraction(1, 100)),
        "MW.h": ("W.h", Fraction(1_000_000)),
        "kV.A": ("V.A", Fraction(1000)),
        "kW": ("W", Fraction(1000)),
        "kW.h": ("W.h", Fraction(1000)),
        "kvar": ("var", Fraction(1000)),
        "mA": ("A", Fraction(1, 1000)),
        "mV": ("V", Fraction(1, 1000)),
    }
)
_MAX_RATIO_SCALE: Final = Fraction(1, 1000)
"""With a scale this small, a register cannot reach 100%, so it must hold a ratio from 0 to 1."""


def common_names(names: Sequence[str], units: Sequence[str | None]) -> list[str]:
    """Replace each name with its standard name where that is unambiguous.

    The unit must match too, because a `power` that is not in watts may be an on/off switch.
    """
    found = [_find_common_name(name, unit) for name, unit in zip(names, units, strict=True)]
    return [
        name if common is None or common in names or found.count(common) > 1 else common
        for name, common in zip(names, found, strict=True)
    ]


def _find_common_name(name: str, unit: str | None) -> str | None:
    """Return the standard name for `total_import_kwh` or `phase_1_line_to_neutral_volts`."""
    found = usual_words(name)
    if found is None or found.part is not None:
        return None
    if QUANTITIES[found.quantity].unit != _PREFIXED.get(unit or "1", (unit or "1",))[0]:
        return None
    return f"{found.quantity}_{found.place}" if found.place else found.quantity


def common_units(name: str, options: dict[str, Any]) -> str | None:
    """Convert a mapping with a standard name to its standard unit in place, as kW.h to W.h.

    Returns a note for the user to review, if the table's unit and scale contradict each other.
    """
    known = meaning(name)
    if known is not None and known.quantity.startswith("energy"):
        options.setdefault("missing", 0)  # many devices report a total of 0 while asleep
    unit, factor = _PREFIXED.get(options.get("unit", ""), (None, Fraction(1)))
    if known is None or unit is None or QUANTITIES[known.quantity].unit != unit:
        return None
    scale = Fraction(str(options.pop("scale", 1)))
    is_ratio = options["unit"] == "%" and 0 < scale <= _MAX_RATIO_SCALE
    scale *= 1 if is_ratio else factor
    options["unit"] = unit
    if scale != 1:
        options["scale"] = int(scale) if scale.denominator == 1 else float(scale)
    return (
        "the scale, which is too small for % and is assumed to give a ratio" if is_ratio else None
    )
