# SPDX-License-Identifier: Apache-2.0
"""Normalizes imported names and units to the vocabulary that the profiles share."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Any, Final

from heliograph._tools.importers.cells import base_unit, is_unit, name_of, to_number, unit_of
from heliograph.modboss.profiles._vocabulary import QUANTITIES, meaning, usual_words

_PREFIXED: Final[Mapping[str, tuple[str, Fraction]]] = frozendict(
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
_OPTIONS_IN_UNITS: Final = (
    "offset",
    "minimum",
    "maximum",
    "ignore_below",
    "ignore_above",
    "alarm_below",
    "alarm_above",
    "counter",
)
"""Options that are expressed in the value's unit. `missing` is a raw number, so it is not one."""
_MAX_RATIO_SCALE: Final = Fraction(1, 1000)
"""With a scale this small, one register cannot reach 100%, so it must hold a ratio from 0 to 1."""
_SAME_QUANTITY: Final[Mapping[str | None, str]] = frozendict(
    {"%": "1", "K": "Cel", "[degF]": "Cel"}
)
_BRACKETED: Final = re.compile(r"[(\[]([^)\]]*)[)\]]")


def qualified_name_of(title: str) -> str:
    """Derive a name from a title, keeping bracketed words if it would pass for a standard name.

    Otherwise, `Import energy (today)` would be mistaken for the lifetime total.
    """
    qualifiers = [text for text in _BRACKETED.findall(title) if is_qualifier(text, title)]
    return name_of(" ".join([name_of(title), *qualifiers])) if qualifiers else name_of(title)


def is_qualifier(bracketed: str, title: str) -> bool:
    """Return whether words in brackets set a title apart from the standard quantity in it.

    Only a unit of that quantity doesn't, so `min` qualifies a voltage although it is a unit too.
    """
    name = name_of(title)
    standard = meaning(name) or usual_words(name)
    if standard is None or standard.part is not None or not QUANTITIES[standard.quantity].unit:
        return False
    if not is_unit(bracketed):
        return re.search(r"[^\W\d]", bracketed) is not None
    units = (base_unit(unit_of(bracketed)[0]), QUANTITIES[standard.quantity].unit)
    return len({_SAME_QUANTITY.get(unit, unit) for unit in units}) > 1


def common_names(names: Sequence[str], units: Sequence[str | None]) -> list[str]:
    """Replace each name with its standard name where that is unambiguous.

    The unit must match too, because a `power` that is not in watts may be an on/off switch.
    """
    candidates = [_find_common_name(name, unit) for name, unit in zip(names, units, strict=True)]
    return [
        name if common is None or common in names or candidates.count(common) > 1 else common
        for name, common in zip(names, candidates, strict=True)
    ]


def _find_common_name(name: str, unit: str | None) -> str | None:
    """Return the standard name for `total_import_kwh` or `phase_1_line_to_neutral_volts`."""
    standard = usual_words(name)
    if standard is None or standard.part is not None:
        return None
    if QUANTITIES[standard.quantity].unit != _PREFIXED.get(unit or "1", (unit or "1",))[0]:
        return None
    return f"{standard.quantity}_{standard.place}" if standard.place else standard.quantity


def common_units(name: str, options: dict[str, Any], codec: str = "uint16") -> str | None:
    """Convert a mapping with a standard name to its standard unit in place, as kW.h to W.h.

    Returns a note for the user to review, if the table's unit and scale may contradict each other.
    """
    standard = meaning(name)
    if standard is None:
        return None
    # Many devices report a total of 0 while asleep. With an offset, a raw 0 is a real reading.
    if standard.quantity.startswith("energy") and not options.get("offset"):
        options.setdefault("missing", 0)
    unit, factor = _PREFIXED.get(options.get("unit", ""), (None, Fraction(1)))
    if unit is None or QUANTITIES[standard.quantity].unit != unit:
        return None

    note = None
    scale = Fraction(str(options.pop("scale", 1)))
    if options["unit"] == "%" and 0 < scale <= _MAX_RATIO_SCALE:
        if re.search("24|32|48|64", codec):
            note = "the scale, which is assumed to give % but may give a ratio"
        else:
            note = "the scale, which is too small for % and is assumed to give a ratio"
            factor = Fraction(1)
    options["unit"] = unit
    if scale * factor != 1:
        options["scale"] = to_number(scale * factor)
    for option in _OPTIONS_IN_UNITS:
        # `counter: true` is a flag, whereas a number is the maximum increase per hour.
        if option in options and not isinstance(options[option], bool):
            options[option] = to_number(Fraction(str(options[option])) * factor)
    return note
