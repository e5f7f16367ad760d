# SPDX-License-Identifier: Apache-2.0
"""The order and the labels of a device's values on the gateway's page."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable
from enum import IntEnum, auto
from typing import Final

from heliograph.apps.gateway._config.alarm_limits import labels
from heliograph.modboss.profiles._classification import classify, is_qualified, standard_names
lazy from heliograph.apps.gateway._page.entries import ValueAttributes
lazy from heliograph.modboss import Schema

_LEADING_QUANTITIES: Final = ("power", "battery", "energy", "temperature")
"""A device's card starts with one value of each of these quantities."""
_SECONDARY_KINDS: Final = ("setting", "diagnostic")
"""The kinds of values that come last, in this order."""
_PRIORITY_NAMES: Final = ("energy_import", "energy_export", "state", "voltage")
"""The standard names that follow the leading values."""
_MIN_PREFIX_SHARE: Final = 0.75
"""The share of names that must start with the device's name for their labels to omit it."""


class _Tier(IntEnum):
    """The importance of a value. Lower tiers come first."""

    LEADING = auto()
    PRIORITY = auto()
    KNOWN_QUANTITY = auto()
    WITH_UNIT = auto()
    WITHOUT_UNIT = auto()
    PROBABLY_SECONDARY = auto()
    SECONDARY = auto()


class ValueLayout:
    """Orders and labels the values of one schema."""

    def __init__(self, schema: type[Schema]) -> None:
        mappings = schema.mappings
        standard = standard_names(mappings)
        prefix = _device_prefix(schema.schema_name, mappings)
        self._attributes: dict[str, ValueAttributes] = {}
        self._ranks: dict[str, tuple[_Tier, int]] = {}
        """The tier of each value, and its position within the tier."""
        self._candidates: dict[str, list[str]] = {quantity: [] for quantity in _LEADING_QUANTITIES}
        for name, mapping in mappings.items():
            quantity, kind = classify(name, mapping, mapping.unit)
            label = prefix.sub("", mapping.display_name or name)
            self._attributes[name] = {"label": label} if label != name else {}
            if labels(mapping):
                self._attributes[name]["coded"] = True
            if kind in {"total", "total_increasing"}:
                self._attributes[name]["total"] = True
            if kind in _SECONDARY_KINDS:
                self._attributes[name]["secondary"] = True
                self._ranks[name] = _Tier.SECONDARY, _SECONDARY_KINDS.index(kind)
                continue
            if name in _PRIORITY_NAMES:
                self._ranks[name] = _Tier.PRIORITY, _PRIORITY_NAMES.index(name)
            elif classify(name, None, mapping.unit).kind in _SECONDARY_KINDS:
                # Imported files often declare everything a measurement, even a serial number.
                self._ranks[name] = _Tier.PROBABLY_SECONDARY, 0
            elif quantity not in {None, "duration"} or mapping.unit == "%":
                self._ranks[name] = _Tier.KNOWN_QUANTITY, 0
            else:
                self._ranks[name] = _Tier.WITH_UNIT if mapping.unit else _Tier.WITHOUT_UNIT, 0
            if quantity in self._candidates:
                self._candidates[quantity].append(name)

        def specificity(name: str) -> int:
            """Rank the device's overall value before a component's, and both before a phase's."""
            if (standard_name := standard[name]) is None:
                return 4 if is_qualified(name) else 2
            if standard_name.quantity in {"reactive_power", "apparent_power"}:
                return 4  # some files give them the unit W
            return 3 if standard_name.place else standard_name.part is not None

        for names in self._candidates.values():
            names.sort(key=specificity)

    def order(self, names: Iterable[str], limited: Collection[str]) -> list[str]:
        """Sort values by importance, starting with the `limited` ones, which have alarm limits."""
        ranks = {name: self._ranks.get(name, (_Tier.WITHOUT_UNIT, 0)) for name in names}
        for position, candidates in enumerate(self._candidates.values()):
            if leader := next((name for name in candidates if name in ranks), None):
                ranks[leader] = _Tier.LEADING, position
        return sorted(ranks, key=lambda name: (name not in limited, ranks[name]))

    def attributes(self, name: str) -> ValueAttributes:
        """Return a value's `label` and its flags, such as `total`, if it has them."""
        return self._attributes.get(name, {})


def _device_prefix(schema_name: str, names: Collection[str]) -> re.Pattern[str]:
    """Return a pattern for the device's name at the start of most names, as in `we517_voltage`."""
    device_words = set(re.split(r"[\W_]+", schema_name.lower()))
    first_words = Counter(re.split(r"[\W_]", name.lower())[0] for name in names)
    for word, count in first_words.most_common(1):
        if word in device_words and count > 1 and count >= _MIN_PREFIX_SHARE * len(names):
            words = "|".join(device_words - {""})
            return re.compile(rf"(?i)^(?:(?:{words})[ _.-]+)+(?=[^\W\d_])")
    return re.compile("^")
