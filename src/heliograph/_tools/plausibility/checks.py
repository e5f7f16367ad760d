# SPDX-License-Identifier: Apache-2.0
"""Plausibility warnings for a single reading, with the device file change that would fix each.

If values are merely inconsistent with each other, a warning is only issued when a change to the
register map resolves the inconsistency and other values support that change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass, replace
from itertools import chain
from math import isclose
from typing import Any, Final, NamedTuple

from heliograph._tools.plausibility.growth import Flow
from heliograph._tools.plausibility.map_changes import (
    ORDERS,
    PERCENT,
    SCALES,
    SIGNED,
    TEN_TIMES_LARGER,
    TEN_TIMES_SMALLER,
    Change,
    Registers,
    inverse_scale_change,
    is_stuck,
    number,
    registers,
)
from heliograph._tools.plausibility.roles import (
    MAX_RATIO_UNRELATED,
    Circuit,
    circuits_of,
    flows_of,
    roles_of,
    sums_of,
)
from heliograph._tools.plausibility.rules import (
    MAGNITUDES,
    REASON_EMPTY_LOW_WORD,
    REASON_UNSIGNED,
    Verdict,
    evaluate_rules,
)
lazy from heliograph.modboss._schemas.mapping import Mapping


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


class _Rank(NamedTuple):
    """How well the values support a change. Ranks compare field by field, and higher is better."""

    resolved_count: int
    evidence: int
    targets_violation: bool
    weak_gain: int
    is_small_factor: bool
    """Without units, 1000 fits wherever 10 does if the power factor is read as a percentage."""
    base_unit_score: int


class _Correction(NamedTuple):
    """A change, the values after it in base units, and their evaluation."""

    change: Change
    values: dict[str, float]
    verdict: Verdict
    rank: _Rank


def _rescale(values: dict[str, float], names: Iterable[str], scale: Change) -> dict[str, float]:
    return values | {name: values[name] * scale.factor for name in names}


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
        names_by_unit: dict[str, list[str]] = {}
        for name, role in self._roles.items():
            names_by_unit.setdefault(role.measured, []).append(name)
        sole_names = {unit: names[0] for unit, names in names_by_unit.items() if len(names) == 1}
        frequency = sole_names.get("Hz")
        if frequency and "V" in names_by_unit and not self._roles[frequency].quantity:
            self._roles[frequency] = self._roles[frequency]._replace(quantity="hertz")
        if {"W", "V", "A"} <= sole_names.keys() and not self._circuits:
            pair = (sole_names["V"], sole_names["A"])
            self._circuits.append(Circuit(sole_names["W"], (pair,), MAX_RATIO_UNRELATED))

    @property
    def compared(self) -> set[str]:
        """The names of the values that are cross-checked within a single reading."""
        groups = [
            (circuit.power, circuit.factor, *chain(*circuit.pairs)) for circuit in self._circuits
        ]
        groups += [(phase_sum.total, *phase_sum.phases) for phase_sum in self._sums]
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
        if unsigned := [
            name for name, problem in verdict.problems.items() if problem == REASON_UNSIGNED
        ]:
            others = {name: value for name, value in values.items() if name not in unsigned}
            warnings = [self._unsigned_warning(name, read) for name in unsigned]
            return [*self.doubts(others, sound, still), *warnings]
        explained = self._explain(read, verdict, values, sound)
        # If several values need a change, the file is wrong even if one of them is frozen.
        if still is None or sum(bool(warning.change) for warning in explained) > 1:
            return explained
        if self._evaluate({name: value for name, value in read.items() if name != still}).problems:
            return explained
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
            circuit.power == power and circuit.most != MAX_RATIO_UNRELATED
            for circuit in self._circuits
        )

    def verdict(self, values: MappingOf[str, Any]) -> Verdict:
        """Evaluate the rules. The violations in the result may have a harmless cause."""
        return self._evaluate(self.numbers(values))

    def numbers(self, values: MappingOf[str, Any]) -> dict[str, float]:
        """Return the values that rules apply to, converted to base units."""
        return {
            name: value * role.factor
            for name, role in self._roles.items()
            if (value := number(values.get(name))) is not None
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
        warnings: dict[str, Doubt] = {}
        now = read
        while verdict.problems:
            best = self._find_best_change(verdict, now, raw_registers)
            if best is None:
                break
            change, corrected, after, _ = best
            changed = [name for name, value in corrected.items() if value != now[name]]
            resolved = [name for name in verdict.problems if name not in after.problems]
            if valid_reading and self._would_worsen(change, changed, valid_reading):
                for name in resolved:
                    warnings[name] = self.doubt(
                        name, read, f"{verdict.problems[name]}, {REASON_PREVIOUSLY_VALID}"
                    )
                break
            default_reason = (
                _REASON_OTHER_VALUES
                if verdict.problems.keys() & changed
                else f"it does not fit {resolved[0]}"
            )
            for name in changed:
                is_reported = name in verdict.problems or change.factor == 1
                if name not in warnings and (
                    is_reported or self._needs_rescaling(name, now, corrected, after)
                ):
                    reason = verdict.problems.get(name, default_reason)
                    warning = self.doubt(name, read, reason, change, corrected[name])
                    alternatives = self._describe_alternatives(name, change, now, changed, after)
                    warnings[name] = replace(warning, otherwise=alternatives)
            now = corrected
            verdict = after
        for name in verdict.impossible - warnings.keys():
            warnings[name] = self._unconfirmed_warning(
                name, read, verdict.problems[name], raw_registers
            )
        return [warnings[name] for name in read if name in warnings]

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
        inverse = inverse_scale_change(change)
        if inverse is None:
            return ""
        unit = self._roles[name].measured
        if unit == "W":
            return self._describe_power_alternatives(name, inverse, now, changed, after)
        if unit == "V" and all(self._roles[other].measured == "V" for other in changed):
            return self._describe_voltage_alternatives(name, change, inverse, now, after)
        return ""

    def _describe_power_alternatives(
        self, name: str, inverse: Change, now: dict[str, float], changed: list[str], after: Verdict
    ) -> str:
        """Describe which power factors, currents or voltages `inverse` would fix instead."""
        evidence_before = self._evaluate(now).strong_evidence
        parts = {self._roles[other].part for other in changed}
        circuits = [
            circuit for circuit in self._circuits if self._roles[circuit.power].part in parts
        ]
        power_circuits = [circuit for circuit in circuits if circuit.power == name]

        subjects = []
        for circuit in power_circuits:
            if circuit.factor and circuit.factor in now:
                outcome = self._evaluate(_rescale(now, [circuit.factor], inverse))
                if not outcome.problems and outcome.strong_evidence > evidence_before:
                    subjects.append(f"{circuit.factor} needs")

        # Only a nominal value can confirm a voltage, and a battery has none.
        for position, description, min_evidence in (
            (_CURRENT_INDEX, "currents", evidence_before + 1),
            (_VOLTAGE_INDEX, "voltages", after.strong_evidence),
        ):
            # Try all phases or PV strings first, and then only this one.
            for group in (circuits, power_circuits):
                names = {pair[position] for circuit in group for pair in circuit.pairs} & now.keys()
                outcome = self._evaluate(_rescale(now, names, inverse))
                # Ten times a typical current may just be a larger site, but not a thousand times.
                is_realistic = inverse.factor < 1e3 or outcome.weak_evidence >= after.weak_evidence
                is_confirmed = outcome.strong_evidence >= min_evidence
                adds_violations = len(outcome.problems) > len(after.problems)
                if names and is_realistic and is_confirmed and not adds_violations:
                    subjects.append(
                        f"{min(names)} needs" if len(names) == 1 else f"the {description} need"
                    )
                    break
        return ", or ".join(f"{subject} {inverse.text}" for subject in subjects)

    def _describe_voltage_alternatives(
        self, name: str, change: Change, inverse: Change, now: dict[str, float], after: Verdict
    ) -> str:
        """Describe alternatives to rescaling a voltage by `change`."""
        # Only a nominal value can refute a voltage, and a DC circuit has none.
        alternatives = {
            f"{other} needs {scale.text}": _rescale(now, [other], scale)
            for circuit in self._circuits
            for voltage, current in circuit.pairs
            for other, scale in ((current, change), (circuit.power, inverse))
            if voltage == name and circuit.factor == "" and other in now
        }
        alternatives[_ALL_NEED_SCALE] = _rescale(now, now.keys(), change)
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
        role = self._roles[name]
        mapping = self._mappings[name]
        step = abs(getattr(mapping.codec, "scale", 1)) * role.factor * min(role.units)
        tenths = (
            role.measured == "1" and isclose(step, 0.1) and not is_stuck(mapping, raw_registers)
        )
        if not tenths or self._evaluate({name: read[name] / 10}).problems:
            return self.doubt(name, read, reason)
        warning = self.doubt(name, read, reason, TEN_TIMES_SMALLER)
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
    ) -> _Correction | None:
        """Return the best-supported correction, or None if the values support none."""
        stuck = {name for name in now if is_stuck(self._mappings[name], raw_registers)}
        corrections = []
        for change, names in self._iter_candidates(verdict, now, raw_registers):
            corrected = self._apply_change(now, change, names, raw_registers)
            after = self._evaluate(corrected)
            rank = self._rank_change(change, names, now, corrected, verdict, after, stuck)
            if rank is not None:
                corrections.append(_Correction(change, corrected, after, rank))
        if not corrections:
            return None

        best = max(corrections, key=lambda correction: correction.rank)
        if best.change.factor != 1:
            # Power and current agree at any common scale, so try rescaling only the voltages.
            only_voltages = now | self._select_by_unit(best.values, "V")
            outcome = self._evaluate(only_voltages)
            if outcome.is_as_good_as(best.verdict):
                return best._replace(values=only_voltages, verdict=outcome)
        changes = [best.change, *self._find_equivalent_changes(best, corrections)]
        text = " or ".join(dict.fromkeys(change.text for change in changes))
        return best._replace(change=replace(best.change, text=text))

    def _rank_change(
        self,
        change: Change,
        names: Collection[str],
        now: dict[str, float],
        corrected: dict[str, float],
        before: Verdict,
        after: Verdict,
        stuck: set[str],
    ) -> _Rank | None:
        """Rank a change that turns `now` into `corrected`, or return None to reject it."""
        if not after.problems.keys() < before.problems.keys():
            return None
        resolved = {
            reason for name, reason in before.problems.items() if name not in after.problems
        }
        if change.factor != 1 and resolved == {REASON_EMPTY_LOW_WORD}:
            return None
        changed = [name for name, value in corrected.items() if value != now[name]]
        # If most changed values remain implausible, the others were fixed by coincidence.
        if 2 * len(after.problems.keys() & changed) > len(changed):
            return None

        # A single bad value may be a broken sensor, and rescaling can make any magnitude typical,
        # so these two kinds of change need strong evidence from working sensors.
        needs_strong_evidence = len(changed) == 1 or change.factor != 1
        # Values that are unknown at a shifted address count neither for nor against.
        compared = [name for name in corrected if not (needs_strong_evidence and name in stuck)]
        old = self._evaluate({name: now[name] for name in compared})
        new = self._evaluate({name: corrected[name] for name in compared})
        weak_gain = new.weak_evidence - old.weak_evidence
        if len(before.impossible - stuck) > 1 and not after.impossible:
            weak_gain += 1  # two sensors rarely break at the same time
        evidence = new.strong_evidence - old.strong_evidence
        if not needs_strong_evidence:
            evidence += weak_gain
        if evidence < _MIN_EVIDENCE:
            return None

        base_unit_score = self._score_in_base_units(corrected)
        if self._may_be_hundredfold(change, changed, now, base_unit_score):
            return None
        return _Rank(
            resolved_count=len(before.problems) - len(after.problems),
            evidence=evidence,
            targets_violation=any(name in before.problems for name in names),
            weak_gain=weak_gain,
            is_small_factor=change.factor not in {1e-3, 1e3},
            base_unit_score=base_unit_score,
        )

    def _find_equivalent_changes(
        self, best: _Correction, corrections: list[_Correction]
    ) -> Iterator[Change]:
        """Yield the changes of word order or address that explain the values as well as `best`."""
        # A shifted address hides the values that it makes unknown, along with their violations. It
        # can therefore outrank swapped words that correct every other value just as well.
        if best.change.offset:
            for other in corrections:
                only_swaps_words = other.change.swap_words and not other.change.swap_bytes
                violations = other.verdict.problems.keys() & best.values.keys()
                if only_swaps_words and violations <= best.verdict.problems.keys():
                    yield other.change

        # The adjacent address often holds the next phase, which fits equally well. Grid frequency
        # has no such neighbor, so it rules out a shifted address.
        frequencies = self._select_by_unit(best.values, "Hz")
        has_grid_frequency = self._evaluate(frequencies).strong_evidence > 0
        may_be_misaligned = (
            best.change.swap_words or best.change.offset
        ) and not has_grid_frequency
        for other in corrections:
            is_worse = (
                other.rank.resolved_count < best.rank.resolved_count
                and other.rank.evidence < best.rank.evidence
            )
            if not other.change.offset or is_worse:
                continue
            # Swapping words and shifting the address by one yield the same leading register.
            has_same_values = best.change.swap_words and all(
                isclose(value, best.values.get(name, value), rel_tol=_SAME_VALUE_TOLERANCE)
                for name, value in other.values.items()
            )
            if has_same_values or may_be_misaligned:
                yield other.change

    def _select_by_unit(self, values: dict[str, float], base_unit: str) -> dict[str, float]:
        return {
            name: value for name, value in values.items() if self._roles[name].measured == base_unit
        }

    def _may_be_hundredfold(
        self, change: Change, changed: list[str], now: dict[str, float], base_unit_score: int
    ) -> bool:
        """Return whether an opposite factor of 100 scores higher than this factor of 10.

        Without units, the factor of 10 also fits, because it yields values in kW or mV.
        """
        groups = (
            [name for name in changed if self._roles[name].measured == unit] for unit in "WVA"
        )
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
        orders = [order for order in ORDERS if lowest + order.offset >= 0]
        for change in (*orders, *SCALES):
            yield change, now.keys()
        for unit in MAGNITUDES:
            names = [name for name in now if self._roles[name].measured == unit]
            for change in (*_CHANGES_BY_UNIT.get(unit, ()), *SCALES):
                # A unitless voltage is already evaluated as mV and as kV.
                already_tried = unit == "V" and any(
                    change.factor in self._roles[name].units for name in names
                )
                if 0 < len(names) < len(now) and not already_tried:
                    yield change, names
        for siblings in dict.fromkeys(self._sibling_names(name, now) for name in verdict.problems):
            if len(siblings) > 1:
                yield from ((change, siblings) for change in SCALES)
        for name in verdict.problems:
            mapping = self._mappings[name]
            for change in (*orders, *_CHANGES_BY_UNIT.get(self._roles[name].measured, ()), *SCALES):
                shifted = {address + change.offset for address in mapping.addresses}
                new_addresses = shifted - set(mapping.addresses)
                # A single value cannot be shifted into its neighbor's registers.
                if not any(
                    (mapping.object_type, address) in raw_registers for address in new_addresses
                ):
                    yield change, [name]
        # The total confirms this phase's power, so its voltage or current must be wrong.
        phases = {name for total in self._sums for name in total.phases} & verdict.problems.keys()
        if len(phases) == 1:
            pairs = (circuit.pairs[0] for circuit in self._circuits if circuit.power in phases)
            yield from ((TEN_TIMES_LARGER, [name]) for name in chain(*pairs))

    def _apply_change(
        self,
        values: dict[str, float],
        change: Change,
        names: Collection[str],
        raw_registers: Registers,
    ) -> dict[str, float]:
        """Return the values after changing `names`, omitting those that become unknown."""
        corrected = {}
        for name, value in values.items():
            if name in names:
                if change.factor != 1:
                    corrected[name] = value * change.factor
                elif (decoded := change.value(self._mappings[name], raw_registers)) is not None:
                    corrected[name] = decoded * self._roles[name].factor
            else:
                corrected[name] = value
        return corrected

    def _needs_rescaling(
        self, name: str, now: dict[str, float], corrected: dict[str, float], after: Verdict
    ) -> bool:
        """Return whether this value and its other phases fit worse without their new scale."""
        partly_reverted = self._evaluate(
            corrected | {sibling: now[sibling] for sibling in self._sibling_names(name, now)}
        )
        return not partly_reverted.is_as_good_as(after)

    def _sibling_names(self, name: str, now: MappingOf[str, float]) -> tuple[str, ...]:
        """Return a name and its counterparts on other phases or PV strings, which share a scale."""
        own_role = self._roles[name]
        if own_role.place is None:
            return (name,)
        return tuple(
            sibling
            for sibling in now
            if (role := self._roles[sibling]).place is not None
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
        factor = self._roles[name].factor
        unit = self._mappings[name].unit
        if change is None:
            return Doubt(name, read[name] / factor, reason, unit)
        then = read[name] * change.factor if then is None else then
        # The text may list several changes that fit equally well.
        texts = change.text.split(" or ")
        changes = [order for text in texts for order in ORDERS if order.text == text] or [change]
        options = " or ".join(
            filter(None, (candidate.options(self._mappings[name]) for candidate in changes))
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
    for warning in found:
        groups.setdefault(warning.change or warning.name, []).append(warning)
    warnings = []
    for group in groups.values():
        first = next(
            (warning for warning in group if warning.reason != _REASON_OTHER_VALUES), group[0]
        )
        others = [warning.name for warning in group if warning is not first]
        overflow = f" and {len(others) - _MAX_LISTED} more" if len(others) > _MAX_LISTED else ""
        others_note = (
            f". The same is true of {', '.join(others[:_MAX_LISTED])}{overflow}" if others else ""
        )
        # The list is incomplete: some values have no rule or are unknown at a shifted address.
        if first.change.startswith(tuple(order.text for order in ORDERS)):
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
_VOLTAGE_INDEX: Final = 0
"""The position of the voltage in a circuit's pair."""
_CURRENT_INDEX: Final = 1
"""The position of the current in a circuit's pair."""
