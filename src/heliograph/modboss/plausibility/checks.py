# SPDX-License-Identifier: Apache-2.0
"""Plausibility warnings for a single reading, with the device file change that would fix each.

If values are merely inconsistent with each other, a warning is only issued when a change to the
register map resolves the inconsistency and other values support that change.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import chain
from math import isclose
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.plausibility.map_changes import (
    ORDERS,
    PERCENT,
    SCALES,
    SIGNED,
    inverse_scale_change,
    is_stuck,
    number,
    registers,
)
from heliograph.modboss.plausibility.roles import (
    MAX_RATIO_UNRELATED,
    Circuit,
    circuits_of,
    flows_of,
    roles_of,
    sums_of,
)
from heliograph.modboss.plausibility.rules import (
    MAGNITUDES,
    REASON_EMPTY_LOW_WORD,
    REASON_UNSIGNED,
    evaluate_rules,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.plausibility.growth import Flow
    from heliograph.modboss.plausibility.map_changes import Change, Registers
    from heliograph.modboss.plausibility.rules import Verdict
    from heliograph.modboss.schemas.mapping import Mapping


@dataclass(frozen=True, slots=True)
class Doubt:
    """A plausibility warning about one value.

    Attributes:
        name: The value's name.
        value: The value that was read.
        reason: Why the value is implausible.
        unit: The value's unit, if any.
        change: The device file change that would fix the value, such as `swapped words`. Empty if
            there is none, as with a broken sensor.
        fitting: The value after that change.
        otherwise: An equally good alternative, such as `energy needs a scale 10 times larger`.
        options: The device file options that make the change, such as `word_order: little`.
    """

    name: str
    value: float
    reason: str
    unit: str | None = None
    change: str = ""
    fitting: float | None = None
    otherwise: str = ""
    options: str = ""

    def __str__(self) -> str:
        unit = f" {self.unit}" if self.unit not in {None, "1"} else ""
        text = f"{self.name} is {self.value:.6g}{unit}: {self.reason}"
        if self.fitting is None:
            return text
        other = f", or {self.otherwise}" if self.otherwise else ""
        options = f" ({self.options})" if self.options else ""
        return f"{text}; with {self.change} it would be {self.fitting:.6g}{unit}{options}{other}"


class Plausibility:
    """The plausibility rules that apply to one device file."""

    def __init__(self, mappings: MappingOf[str, Mapping]) -> None:
        self._mappings = mappings
        self._roles = roles_of(mappings)
        self._circuits = [*circuits_of(self._roles)]
        self._infer_from_units()
        self._sums = [*sums_of(self._roles)]
        self._base_unit_roles = {
            name: role._replace(units=(1,)) for name, role in self._roles.items()
        }
        self.flows: dict[str, Flow] = dict(flows_of(self._roles))

    def _infer_from_units(self) -> None:
        """Infer a meter's frequency and circuit from units, where only one value has the unit."""
        named: dict[str, list[str]] = {}
        for name, role in self._roles.items():
            named.setdefault(role.measured, []).append(name)
        sole_name_by_unit = {unit: names[0] for unit, names in named.items() if len(names) == 1}
        if (
            "V" in named
            and "Hz" in sole_name_by_unit
            and not self._roles[sole_name_by_unit["Hz"]].quantity
        ):
            self._roles[sole_name_by_unit["Hz"]] = self._roles[sole_name_by_unit["Hz"]]._replace(
                quantity="hertz"
            )
        if {"W", "V", "A"} <= sole_name_by_unit.keys() and not self._circuits:
            self._circuits.append(
                Circuit(
                    sole_name_by_unit["W"],
                    ((sole_name_by_unit["V"], sole_name_by_unit["A"]),),
                    MAX_RATIO_UNRELATED,
                )
            )

    @property
    def compared(self) -> set[str]:
        """The names of the values that are cross-checked within a single reading."""
        groups = [(each.power, each.factor, *chain(*each.pairs)) for each in self._circuits]
        groups += [(each.total, *each.phases) for each in self._sums]
        return {name for group in groups for name in group if name}

    def __bool__(self) -> bool:
        """Return whether any rule applies to any value."""
        return bool(self._roles)

    def doubts(
        self,
        values: MappingOf[str, Any],
        sound: MappingOf[str, Any] | None = None,
        still: str | None = None,
    ) -> list[Doubt]:
        """Return the plausibility warnings for one reading.

        Args:
            values: The reading.
            sound: An earlier reading that passed all rules. Changes that would make it less
                plausible are not suggested.
            still: The name of a value that is frozen, which suggests a broken sensor.
        """
        read = self.numbers(values)
        verdict = self._evaluate(read)
        if not verdict.problems:
            return []
        # Wrapped temperatures need no confirmation, and would mislead the search for a change.
        if unsigned := [name for name, why in verdict.problems.items() if why == REASON_UNSIGNED]:
            others = {name: each for name, each in values.items() if name not in unsigned}
            warnings = [self._unsigned_warning(name, read) for name in unsigned]
            return [*self.doubts(others, sound, still), *warnings]
        found = self._explain(read, verdict, values, sound)
        # If several values need a change, the file is wrong even if one of them is frozen.
        if still is None or sum(bool(each.change) for each in found) > 1:
            return found
        if self._evaluate({name: each for name, each in read.items() if name != still}).problems:
            return found
        reason = verdict.problems.get(still, f"it does not fit {next(iter(verdict.problems))}")
        return [self.doubt(still, read, f"{reason}, {REASON_FROZEN}")]

    def _unsigned_warning(self, name: str, read: MappingOf[str, float]) -> Doubt:
        """Warn about a temperature below zero that was read as an unsigned integer."""
        unsigned = self._roles[name].unsigned
        assert unsigned is not None
        warning = self.doubt(name, read, REASON_UNSIGNED, SIGNED, read[name] - unsigned.size)
        if unsigned.highest - read[name] > unsigned.step / 2:
            return warning
        sentinel = "FFFF" * self._mappings[name].address_count
        return replace(warning, otherwise=f"it means 'no value' (`missing: 0x{sentinel}`)")

    def lively(self, values: MappingOf[str, Any]) -> dict[str, float]:
        """Return values expected to fluctuate (4 or more significant digits), in base units."""
        return {
            name: value
            for name, value in self.numbers(values).items()
            if {self._roles[name].measured, self._roles[name].quantity} & _FLUCTUATING
            and abs(value) > _NOISE_FLOOR
            and not isclose(value, float(f"{value:.3g}"), rel_tol=1e-6)
        }

    def changed(self, name: str, change: Change, values: MappingOf[str, Any]) -> float | None:
        """Return a value after applying `change`, in base units, or None if it is unknown."""
        raw_registers = registers(self._mappings, values)
        return self._apply_change(self.numbers(values), change, [name], raw_registers).get(name)

    def confirms(self, power: str) -> bool:
        """Return whether voltages and currents would reveal a wrong scale in this power."""
        return any(
            each.power == power and each.most != MAX_RATIO_UNRELATED for each in self._circuits
        )

    def verdict(self, values: MappingOf[str, Any]) -> Verdict:
        """Evaluate the rules. The violations in the result may have a harmless cause."""
        return self._evaluate(self.numbers(values))

    def numbers(self, values: MappingOf[str, Any]) -> dict[str, float]:
        """Return the values that rules apply to, converted to base units."""
        return {
            name: found * role.factor
            for name, role in self._roles.items()
            if (found := number(values.get(name))) is not None
        }

    def _evaluate(self, read: MappingOf[str, float]) -> Verdict:
        return evaluate_rules(self._roles, self._circuits, self._sums, read)

    def _score_in_base_units(self, read: MappingOf[str, float]) -> int:
        """Return the consistency score, assuming that unitless values are in W, V and A."""
        return evaluate_rules(
            self._base_unit_roles, self._circuits, self._sums, read
        ).strong_evidence

    # -- Searching for corrections ----------------------------------------------------------------

    def _explain(
        self,
        read: dict[str, float],
        verdict: Verdict,
        values: MappingOf[str, Any],
        valid_reading: MappingOf[str, Any] | None,
    ) -> list[Doubt]:
        """Greedily apply the changes that reduce violations, and return the resulting warnings."""
        raw_registers = registers(self._mappings, values)
        found: dict[str, Doubt] = {}
        now = read
        while (
            verdict.problems
            and (best := self._find_best_change(verdict, now, raw_registers)) is not None
        ):
            change, corrected, after = best
            changed = [name for name, value in corrected.items() if value != now[name]]
            resolved = [name for name in verdict.problems if name not in after.problems]
            if valid_reading and self._would_worsen(change, changed, valid_reading):
                for name in resolved:
                    found[name] = self.doubt(
                        name, read, f"{verdict.problems[name]}, {REASON_PREVIOUSLY_VALID}"
                    )
                break
            other = (
                _REASON_OTHER_VALUES
                if verdict.problems.keys() & changed
                else f"it does not fit {resolved[0]}"
            )
            for name in changed:
                is_reported = name in verdict.problems or change.factor == 1
                if name not in found and (
                    is_reported or self._needs_rescaling(name, now, corrected, after)
                ):
                    reason = verdict.problems.get(name, other)
                    warning = self.doubt(name, read, reason, change, corrected[name])
                    alternatives = self._describe_alternatives(name, change, now, changed, after)
                    found[name] = replace(warning, otherwise=alternatives)
            now, verdict = corrected, after
        for name in verdict.impossible - found.keys():
            found[name] = self._unconfirmed_warning(
                name, read, verdict.problems[name], raw_registers
            )
        return [found[name] for name in read if name in found]

    def _would_worsen(
        self, change: Change, names: list[str], valid_reading: MappingOf[str, Any]
    ) -> bool:
        """Return whether `change` would make an earlier, valid reading less plausible."""
        read = self.numbers(valid_reading)
        corrected = self._apply_change(
            read, change, names, registers(self._mappings, valid_reading)
        )
        before = self._evaluate({name: read[name] for name in corrected})
        return not self._evaluate(corrected).is_as_good_as(before)

    def _describe_alternatives(
        self, name: str, change: Change, now: dict[str, float], changed: list[str], after: Verdict
    ) -> str:
        """Describe scale changes to other values that fit as well as this power's or voltage's."""
        other, unit = inverse_scale_change(change), self._roles[name].measured
        if other is None or unit not in {"W", "V"}:
            return ""
        if unit == "V":
            only_voltages = all(self._roles[each].measured == "V" for each in changed)
            return (
                self._describe_voltage_alternatives(name, change, other, now, after)
                if only_voltages
                else ""
            )
        needs = []
        for circuit in self._circuits:
            if circuit.power == name and (factor := circuit.factor or "") in now:
                outcome = self._evaluate(now | {factor: now[factor] * other.factor})
                if (
                    not outcome.problems
                    and outcome.strong_evidence > self._evaluate(now).strong_evidence
                ):
                    needs.append(f"{factor} needs")
        parts = {self._roles[each].part for each in changed}
        circuits = [each for each in self._circuits if self._roles[each.power].part in parts]
        power_circuits = [each for each in circuits if each.power == name]
        # Only a nominal value can confirm a voltage, and a battery has none.
        for place, description, min_score in (
            (1, "currents", self._evaluate(now).strong_evidence + 1),
            (0, "voltages", after.strong_evidence),
        ):
            # Try all phases or PV strings first, and then only this one.
            for chosen in (circuits, power_circuits):
                names = {pair[place] for each in chosen for pair in each.pairs} & now.keys()
                outcome = self._evaluate(now | {each: now[each] * other.factor for each in names})
                # Ten times a typical current may just be a larger site, but not a thousand times.
                possible = other.factor < 1e3 or outcome.weak_evidence >= after.weak_evidence
                is_plausible = outcome.strong_evidence >= min_score and len(
                    outcome.problems
                ) <= len(after.problems)
                if names and possible and is_plausible:
                    needs.append(
                        f"{min(names)} needs" if len(names) == 1 else f"the {description} need"
                    )
                    break
        return ", or ".join(f"{each} {other.text}" for each in needs)

    def _describe_voltage_alternatives(
        self, name: str, change: Change, other: Change, now: dict[str, float], after: Verdict
    ) -> str:
        """Describe alternatives to rescaling a voltage. `other` is the inverse of `change`."""
        # Only a nominal value can refute a voltage, and a DC circuit has none.
        alternatives = {
            f"{each} needs {scale.text}": now | {each: now[each] * scale.factor}
            for circuit in self._circuits
            for voltage, current in circuit.pairs
            for each, scale in ((current, change), (circuit.power, other))
            if voltage == name and circuit.factor == "" and each in now
        }
        alternatives[_ALL_NEED_SCALE] = {each: value * change.factor for each, value in now.items()}
        return ", or ".join(
            text
            for text, corrected in alternatives.items()
            if self._evaluate(corrected).is_as_good_as(after)
        )

    def _unconfirmed_warning(
        self, name: str, read: dict[str, float], reason: str, raw_registers: Registers
    ) -> Doubt:
        """Warn about a value whose correction no other value supports, such as a broken sensor's.

        A correction is only suggested for a ratio with a resolution of 0.1, which no device uses.
        """
        role, mapping = self._roles[name], self._mappings[name]
        step = abs(getattr(mapping.codec, "scale", 1)) * role.factor * min(role.units)
        tenths = (
            role.measured == "1" and isclose(step, 0.1) and not is_stuck(mapping, raw_registers)
        )
        if not tenths or self._evaluate({name: read[name] / 10}).problems:
            return self.doubt(name, read, reason)
        warning = self.doubt(name, read, reason, SCALES[0])
        outcome = self._evaluate({other: value / 10 for other, value in read.items()})
        if (
            outcome.problems
            or outcome.strong_evidence < self._evaluate(read).strong_evidence
            or len(read) == 1
        ):
            return warning
        return replace(warning, otherwise=_ALL_NEED_SCALE)

    def _find_best_change(
        self, verdict: Verdict, now: dict[str, float], raw_registers: Registers
    ) -> tuple[Change, dict[str, float], Verdict] | None:
        """Return the best-supported change, the values after it, and their evaluation."""
        found = []
        stuck = {name for name in now if is_stuck(self._mappings[name], raw_registers)}
        for change, names in self._iter_candidates(verdict, now, raw_registers):
            corrected = self._apply_change(now, change, names, raw_registers)
            after = self._evaluate(corrected)
            if not after.problems.keys() < verdict.problems.keys():
                continue
            resolved = {
                reason for name, reason in verdict.problems.items() if name not in after.problems
            }
            if change.factor != 1 and resolved == {REASON_EMPTY_LOW_WORD}:
                continue
            changed = [name for name, value in corrected.items() if value != now[name]]
            # A single bad value may be a broken sensor, so other values must confirm its change.
            is_single_change = len(changed) == 1
            # If most changed values remain implausible, the others were fixed by coincidence.
            if 2 * len(after.problems.keys() & changed) > len(changed):
                continue
            # Values that are unknown at a shifted address count neither for nor against.
            is_simple = is_single_change or change.factor != 1
            known = [name for name in corrected if not (is_simple and name in stuck)]
            old, new = (
                self._evaluate({name: each[name] for name in known}) for each in (now, corrected)
            )
            strong_gain, weak_gain = (
                new.strong_evidence - old.strong_evidence,
                new.weak_evidence - old.weak_evidence,
            )
            # Two sensors rarely break at the same time.
            weak_gain += len(verdict.impossible - stuck) > 1 and not after.impossible
            # Rescaling can make any magnitude typical, so that only counts for other changes.
            evidence = strong_gain + (0 if is_simple else weak_gain)
            if evidence < _MIN_EVIDENCE:
                continue
            base_unit_score = self._score_in_base_units(corrected)
            if self._may_be_hundredfold(change, changed, now, base_unit_score):
                continue
            has_problem = any(name in verdict.problems for name in names)
            # Without units, 1000 fits wherever 10 does if the power factor is read as a percentage.
            is_small_factor = change.factor not in {1e-3, 1e3}
            rank = (
                -len(after.problems),
                evidence,
                has_problem,
                weak_gain,
                is_small_factor,
                base_unit_score,
            )
            found.append((rank, change, corrected, after))
        if not found:
            return None
        highest, best, values, after = max(found, key=lambda each: each[0])
        if best.factor != 1:
            # Power and current agree at any common scale, so try rescaling only the voltages.
            volts = now | {n: v for n, v in values.items() if self._roles[n].measured == "V"}
            if (verdict := self._evaluate(volts)).is_as_good_as(after):
                return best, volts, verdict
        texts = [best.text]
        # A shifted address hides the values that it makes unknown, along with their violations. It
        # can therefore outrank swapped words that correct every other value just as well.
        if best.offset:
            texts += [
                change.text
                for _, change, _, outcome in found
                if change.swap_words
                and not change.swap_bytes
                and outcome.problems.keys() & values.keys() <= after.problems.keys()
            ]
        # The adjacent address often holds the next phase, which fits equally well. Grid frequency
        # has no such neighbor, so it rules out a shifted address.
        hertz = {
            name: value for name, value in values.items() if self._roles[name].measured == "Hz"
        }
        may_be_misaligned = (best.swap_words or best.offset) and not self._evaluate(
            hertz
        ).strong_evidence
        for rank, change, corrected, _ in found:
            if not change.offset or (rank[0] < highest[0] and rank[1] < highest[1]):
                continue
            # Swapping words and shifting the address by one yield the same leading register.
            same = best.swap_words and all(
                isclose(value, values.get(name, value), rel_tol=_SAME_VALUE_TOLERANCE)
                for name, value in corrected.items()
            )
            if same or may_be_misaligned:
                texts.append(change.text)
        return replace(best, text=" or ".join(dict.fromkeys(texts))), values, after

    def _may_be_hundredfold(
        self, change: Change, changed: list[str], now: dict[str, float], base_unit_score: int
    ) -> bool:
        """Return whether an opposite factor of 100 scores higher than this factor of 10.

        Without units, the factor of 10 also fits, because it yields values in kW or mV.
        """
        groups = ([name for name in changed if self._roles[name].measured == u] for u in "WVA")
        return change.factor in {0.1, 10} and any(
            self._score_in_base_units(now | {name: now[name] / change.factor**2 for name in names})
            > base_unit_score
            for names in groups
            if names
        )

    def _iter_candidates(
        self, verdict: Verdict, now: MappingOf[str, float], raw_registers: Registers
    ) -> Iterator[tuple[Change, Collection[str]]]:
        """Yield candidate changes and the names they apply to, file-wide changes first."""
        lowest = min(self._mappings[name].starting_address for name in verdict.problems)
        orders = [each for each in ORDERS if lowest + each.offset >= 0]
        for change in (*orders, *SCALES):
            yield change, now.keys()
        for unit in MAGNITUDES:
            names = [name for name in now if self._roles[name].measured == unit]
            for change in (*_CHANGES_BY_UNIT.get(unit, ()), *SCALES):
                # A unitless voltage is already evaluated as mV and as kV.
                already_tried = unit == "V" and any(
                    change.factor in self._roles[n].units for n in names
                )
                if 0 < len(names) < len(now) and not already_tried:
                    yield change, names
        for siblings in dict.fromkeys(self._sibling_names(name, now) for name in verdict.problems):
            if len(siblings) > 1:
                yield from ((change, siblings) for change in SCALES)
        for name in verdict.problems:
            mapping = self._mappings[name]
            for change in (*orders, *_CHANGES_BY_UNIT.get(self._roles[name].measured, ()), *SCALES):
                new_addresses = {each + change.offset for each in mapping.addresses} - {
                    *mapping.addresses
                }
                # A single value cannot be shifted into its neighbor's registers.
                if not any((mapping.object_type, each) in raw_registers for each in new_addresses):
                    yield change, [name]
        # The total confirms this phase's power, so its voltage or current must be wrong.
        phases = {name for each in self._sums for name in each.phases} & verdict.problems.keys()
        if len(phases) == 1:
            pairs = (each.pairs[0] for each in self._circuits if each.power in phases)
            yield from ((SCALES[2], [name]) for name in chain(*pairs))

    def _apply_change(
        self,
        now: dict[str, float],
        change: Change,
        names: Collection[str],
        raw_registers: Registers,
    ) -> dict[str, float]:
        """Return the values after changing `names`, omitting those that become unknown."""
        corrected = {}
        for name, value in now.items():
            if name in names:
                if change.factor != 1:
                    corrected[name] = value * change.factor
                elif (found := change.value(self._mappings[name], raw_registers)) is not None:
                    corrected[name] = found * self._roles[name].factor
            else:
                corrected[name] = value
        return corrected

    def _needs_rescaling(
        self, name: str, now: dict[str, float], corrected: dict[str, float], after: Verdict
    ) -> bool:
        """Return whether this value and its other phases fit worse without their new scale."""
        partly_reverted = self._evaluate(
            corrected | {each: now[each] for each in self._sibling_names(name, now)}
        )
        return not partly_reverted.is_as_good_as(after)

    def _sibling_names(self, name: str, now: MappingOf[str, float]) -> tuple[str, ...]:
        """Return a name and its counterparts on other phases or PV strings, which share a scale."""
        own_role = self._roles[name]
        if own_role.place is None:
            return (name,)
        return tuple(
            each
            for each in now
            if (role := self._roles[each]).place is not None
            and (role.quantity, role.part) == (own_role.quantity, own_role.part)
        )

    def doubt(
        self,
        name: str,
        read: MappingOf[str, float],
        reason: str,
        change: Change | None = None,
        then: float | None = None,
    ) -> Doubt:
        """Create a plausibility warning. `read` and `then` are in base units."""
        factor, unit = self._roles[name].factor, self._mappings[name].unit
        if change is None:
            return Doubt(name, read[name] / factor, reason, unit)
        then = read[name] * change.factor if then is None else then
        # The text may list several changes that fit equally well.
        texts = change.text.split(" or ")
        changes = [each for text in texts for each in ORDERS if each.text == text] or [change]
        options = " or ".join(
            filter(None, (each.options(self._mappings[name]) for each in changes))
        )
        fitting = then / factor
        return Doubt(name, read[name] / factor, reason, unit, change.text, fitting, "", options)


def doubts(mappings: MappingOf[str, Mapping], values: MappingOf[str, Any]) -> list[Doubt]:
    """Return the plausibility warnings for one reading.

    Args:
        mappings: The device file's mappings, by name.
        values: The values that were read, by name. A subset is enough.
    """
    return Plausibility(mappings).doubts(values)


def summaries(found: Iterable[Doubt]) -> list[tuple[Doubt, str]]:
    """Return one warning per suggested change, with a message that lists the affected values."""
    groups: dict[str, list[Doubt]] = {}
    for each in found:
        groups.setdefault(each.change or each.name, []).append(each)
    warnings = []
    for group in groups.values():
        first = next((each for each in group if each.reason != _REASON_OTHER_VALUES), group[0])
        others = [each.name for each in group if each is not first]
        overflow = f" and {len(others) - _MAX_LISTED} more" if len(others) > _MAX_LISTED else ""
        others_note = (
            f". The same is true of {', '.join(others[:_MAX_LISTED])}{overflow}" if others else ""
        )
        # The list is incomplete: some values have no rule or are unknown at a shifted address.
        if first.change.startswith(tuple(each.text for each in ORDERS)):
            others_note += ". Check the other values for it, too"
        warnings.append((first, f"{first}{others_note}"))
    return warnings


_CHANGES_BY_UNIT: Final = {"W": (SIGNED,), "A": (SIGNED,), "1": (PERCENT,), "Hz": (PERCENT,)}
"""Changes that are only tried for values of a particular base unit."""
_REASON_OTHER_VALUES: Final = "other values decoded the same way are implausible"
REASON_FROZEN: Final = "and it is frozen, so its sensor may be broken"
REASON_PREVIOUSLY_VALID: Final = (
    "although earlier readings were plausible, so a sensor may be broken"
)
_FLUCTUATING: Final = {"W", "V", "A", "Hz", "power_factor"}
"""Base units and quantities whose values fluctuate between readings."""
_NOISE_FLOOR: Final = 1e-3
"""Smaller values may be rounding errors, which stay constant even if the sensor works."""
_ALL_NEED_SCALE: Final = "all values need that scale"
_MAX_LISTED: Final = 3
"""Maximum number of additional values named in a summary."""
_SAME_VALUE_TOLERANCE: Final = 0.01
"""The relative difference up to which two corrections count as yielding the same value."""
_MIN_EVIDENCE: Final = 2
"""Minimum score increase for a change to be suggested."""
