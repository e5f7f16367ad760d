# SPDX-License-Identifier: Apache-2.0
"""The doubts about one reading, and the change of the device file that would end them.

Where only a comparison of two values is strange, there is a doubt only if one change of the map
explains it, and makes other values fit.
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
    is_stuck,
    number,
    opposite,
    registers,
)
from heliograph.modboss.plausibility.roles import (
    UNRELATED,
    Circuit,
    circuits_of,
    flows_of,
    roles_of,
    sums_of,
)
from heliograph.modboss.plausibility.rules import EMPTY, SIZES, judge

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.plausibility.growth import Flow
    from heliograph.modboss.plausibility.map_changes import Change, Registers
    from heliograph.modboss.plausibility.rules import Verdict
    from heliograph.modboss.schemas.mapping import Mapping


@dataclass(frozen=True, slots=True)
class Doubt:
    """A value that cannot be right.

    Attributes:
        name: The value's name.
        value: What was read.
        reason: Why it cannot be right.
        unit: Its unit, if it has one.
        change: The change of the device file that would make it right, such as `swapped words`;
            empty if there is none, as of a broken sensor.
        fitting: What the value would be then.
        otherwise: Another change that fits as well, such as `energy needs a scale 10 times larger`.
    """

    name: str
    value: float
    reason: str
    unit: str | None = None
    change: str = ""
    fitting: float | None = None
    otherwise: str = ""

    def __str__(self) -> str:
        unit = f" {self.unit}" if self.unit not in {None, "1"} else ""
        text = f"{self.name} is {self.value:.6g}{unit}: {self.reason}"
        if self.fitting is None:
            return text
        other = f", or {self.otherwise}" if self.otherwise else ""
        return f"{text}; with {self.change} it would be {self.fitting:.6g}{unit}{other}"


class Plausibility:
    """The rules for the values of one device file."""

    def __init__(self, mappings: MappingOf[str, Mapping]) -> None:
        self._mappings = mappings
        self._roles = roles_of(mappings)
        self._circuits = [*circuits_of(self._roles)]
        self._by_units()
        self._sums = [*sums_of(self._roles)]
        self._plain = {name: role._replace(units=(1,)) for name, role in self._roles.items()}
        self.flows: dict[str, Flow] = dict(flows_of(self._roles))

    def _by_units(self) -> None:
        """Take values of any name for those of a meter, if no other value has their unit."""
        named: dict[str, list[str]] = {}
        for name, role in self._roles.items():
            named.setdefault(role.measured, []).append(name)
        only = {unit: names[0] for unit, names in named.items() if len(names) == 1}
        if "V" in named and "Hz" in only and not self._roles[only["Hz"]].quantity:
            self._roles[only["Hz"]] = self._roles[only["Hz"]]._replace(quantity="hertz")
        if {"W", "V", "A"} <= only.keys() and not self._circuits:
            self._circuits.append(Circuit(only["W"], ((only["V"], only["A"]),), UNRELATED))

    @property
    def compared(self) -> set[str]:
        """The names of the values that one reading compares with others."""
        groups = [(each.power, each.factor, *chain(*each.pairs)) for each in self._circuits]
        groups += [(each.total, *each.phases) for each in self._sums]
        return {name for group in groups for name in group if name}

    def __bool__(self) -> bool:
        """Say whether any rule is about any value."""
        return bool(self._roles)

    def doubts(
        self,
        values: MappingOf[str, Any],
        sound: MappingOf[str, Any] | None = None,
        still: str | None = None,
    ) -> list[Doubt]:
        """Give the values of one reading that cannot be right.

        Args:
            values: The reading.
            sound: An earlier reading that broke no rule. No change is proposed that would spoil it.
            still: The name of a value that stands still as that of a broken sensor does.
        """
        read = self.numbers(values)
        verdict = self._judge(read)
        if not verdict.problems:
            return []
        found = self._explained(read, verdict, values, sound)
        # A change that several values need is a mistake of the file, whatever one of them does.
        if still is None or sum(bool(each.change) for each in found) > 1:
            return found
        if self._judge({name: each for name, each in read.items() if name != still}).problems:
            return found
        reason = verdict.problems.get(still, f"it does not fit {next(iter(verdict.problems))}")
        return [self.doubt(still, read, f"{reason}, {STILL}")]

    def lively(self, values: MappingOf[str, Any]) -> dict[str, float]:
        """Give the values with four digits or more, in base units; a working sensor varies them."""
        return {
            name: value
            for name, value in self.numbers(values).items()
            if {self._roles[name].measured, self._roles[name].quantity} & _MOVING
            and abs(value) > _NOISE
            and not isclose(value, float(f"{value:.3g}"), rel_tol=1e-6)
        }

    def changed(self, name: str, change: Change, values: MappingOf[str, Any]) -> float | None:
        """Give what a value would be after a change, in base units; None if that is unknown."""
        held = registers(self._mappings, values)
        return self._changed(self.numbers(values), change, [name], held).get(name)

    def confirms(self, power: str) -> bool:
        """Say whether voltages and currents would show that a power has a wrong scale."""
        return any(each.power == power and each.most != UNRELATED for each in self._circuits)

    def verdict(self, values: MappingOf[str, Any]) -> Verdict:
        """Say which rules are kept, and which are broken, perhaps for a harmless reason."""
        return self._judge(self.numbers(values))

    def numbers(self, values: MappingOf[str, Any]) -> dict[str, float]:
        """Give the values that rules are about, in base units."""
        return {
            name: found * role.factor
            for name, role in self._roles.items()
            if (found := number(values.get(name))) is not None
        }

    def _judge(self, read: MappingOf[str, float]) -> Verdict:
        return judge(self._roles, self._circuits, self._sums, read)

    def _plain_proofs(self, read: MappingOf[str, float]) -> int:
        """Say how much shows that values are right, if those without a unit are in W, V and A."""
        return judge(self._plain, self._circuits, self._sums, read).proofs

    # -- Explaining -------------------------------------------------------------------------------

    def _explained(
        self,
        read: dict[str, float],
        verdict: Verdict,
        values: MappingOf[str, Any],
        sound: MappingOf[str, Any] | None,
    ) -> list[Doubt]:
        """Find the changes after which less is strange, one after the other."""
        held = registers(self._mappings, values)
        found: dict[str, Doubt] = {}
        now = read
        while verdict.problems and (best := self._best(verdict, now, held)) is not None:
            change, then, after = best
            changed = [name for name, value in then.items() if value != now[name]]
            cured = [name for name in verdict.problems if name not in after.problems]
            if sound and self._spoils(change, changed, sound):
                for name in cured:
                    found[name] = self.doubt(name, read, f"{verdict.problems[name]}, {FITTED}")
                break
            other = _OTHERS if verdict.problems.keys() & changed else f"it does not fit {cured[0]}"
            for name in changed:
                shown = name in verdict.problems or change.factor == 1
                if name not in found and (shown or self._shows(name, now, then, after)):
                    reason = verdict.problems.get(name, other)
                    doubt = self.doubt(name, read, reason, change, then[name])
                    otherwise = self._otherwise(name, change, now, changed, after)
                    found[name] = replace(doubt, otherwise=otherwise)
            now, verdict = then, after
        for name in verdict.absurd - found.keys():
            found[name] = self._unproven(name, read, verdict.problems[name], held)
        return [found[name] for name in read if name in found]

    def _spoils(self, change: Change, names: list[str], sound: MappingOf[str, Any]) -> bool:
        """Say whether a reading that broke no rule would fit worse after a change."""
        read = self.numbers(sound)
        then = self._changed(read, change, names, registers(self._mappings, sound))
        before = self._judge({name: read[name] for name in then})
        return not self._judge(then).is_as_good_as(before)

    def _otherwise(
        self, name: str, change: Change, now: dict[str, float], changed: list[str], after: Verdict
    ) -> str:
        """Name the scales of other values that do what that of a power or a voltage does."""
        other, unit = opposite(change), self._roles[name].measured
        if other is None or unit not in {"W", "V"}:
            return ""
        if unit == "V":
            alone = all(self._roles[each].measured == "V" for each in changed)
            return self._instead_of_voltage(name, change, other, now, after) if alone else ""
        needs = []
        for circuit in self._circuits:
            if circuit.power == name and (factor := circuit.factor or "") in now:
                then = self._judge(now | {factor: now[factor] * other.factor})
                if not then.problems and then.proofs > self._judge(now).proofs:
                    needs.append(f"{factor} needs")
        parts = {self._roles[each].part for each in changed}
        circuits = [each for each in self._circuits if self._roles[each.power].part in parts]
        own = [each for each in circuits if each.power == name]
        # Only a nominal value shows that a voltage is right, and a battery has none.
        for place, what, least in (
            (1, "currents", self._judge(now).proofs + 1),
            (0, "voltages", after.proofs),
        ):
            for chosen in (circuits, own):  # all phases or strings, or else this one alone
                names = {pair[place] for each in chosen for pair in each.pairs} & now.keys()
                then = self._judge(now | {each: now[each] * other.factor for each in names})
                # Ten times a usual current is that of a larger site. A thousand times is not.
                possible = other.factor < 1e3 or then.signs >= after.signs
                fits = then.proofs >= least and len(then.problems) <= len(after.problems)
                if names and possible and fits:
                    needs.append(f"{min(names)} needs" if len(names) == 1 else f"the {what} need")
                    break
        return ", or ".join(f"{each} {other.text}" for each in needs)

    def _instead_of_voltage(
        self, name: str, change: Change, other: Change, now: dict[str, float], after: Verdict
    ) -> str:
        """Name the scales that fit as well as that of a voltage; `other` is the opposite change."""
        # Only a nominal value shows that a voltage is wrong, and direct current has none.
        tried = {
            f"{each} needs {scale.text}": now | {each: now[each] * scale.factor}
            for circuit in self._circuits
            for voltage, current in circuit.pairs
            for each, scale in ((current, change), (circuit.power, other))
            if voltage == name and circuit.factor == "" and each in now
        }
        tried[_ALL] = {each: value * change.factor for each, value in now.items()}
        return ", or ".join(
            text for text, then in tried.items() if self._judge(then).is_as_good_as(after)
        )

    def _unproven(self, name: str, read: dict[str, float], reason: str, held: Registers) -> Doubt:
        """Doubt a value for whose change no other value speaks, as that of a broken sensor.

        Only the device file itself can speak for one: no device counts a share in tenths.
        """
        role, mapping = self._roles[name], self._mappings[name]
        step = abs(getattr(mapping.codec, "scale", 1)) * role.factor * min(role.units)
        tenths = role.measured == "1" and isclose(step, 0.1) and not is_stuck(mapping, held)
        if not tenths or self._judge({name: read[name] / 10}).problems:
            return self.doubt(name, read, reason)
        doubt = self.doubt(name, read, reason, SCALES[0])
        then = self._judge({other: value / 10 for other, value in read.items()})
        if then.problems or then.proofs < self._judge(read).proofs or len(read) == 1:
            return doubt
        return replace(doubt, otherwise=_ALL)

    def _best(
        self, verdict: Verdict, now: dict[str, float], held: Registers
    ) -> tuple[Change, dict[str, float], Verdict] | None:
        """Give the change that explains most, the values after it, and the verdict on them."""
        found = []
        stuck = {name for name in now if is_stuck(self._mappings[name], held)}
        for change, names in self._candidates(verdict, now, held):
            then = self._changed(now, change, names, held)
            after = self._judge(then)
            if not after.problems.keys() < verdict.problems.keys():
                continue
            cured = {why for name, why in verdict.problems.items() if name not in after.problems}
            if change.factor != 1 and cured == {EMPTY}:
                continue
            changed = [name for name, value in then.items() if value != now[name]]
            # One value may be that of a broken sensor: sound ones have to prove its change.
            alone = len(changed) == 1
            # A change that leaves most of its values strange has cured the others by chance.
            if 2 * len(after.problems.keys() & changed) > len(changed):
                continue
            # At another address, some values are unknown. They count for neither side.
            easy = alone or change.factor != 1
            known = [name for name in then if not (easy and name in stuck)]
            old, new = (self._judge({name: each[name] for name in known}) for each in (now, then))
            proofs, signs = new.proofs - old.proofs, new.signs - old.signs
            # Two sensors hardly break at once.
            signs += len(verdict.absurd - stuck) > 1 and not after.absurd
            # A scale makes any value usual. An order or an address does not do so by chance.
            evidence = proofs + (0 if easy else signs)
            if evidence < _CONVINCING:
                continue
            plain = self._plain_proofs(then)
            if self._may_be_hundredfold(change, changed, now, plain):
                continue
            strange = any(name in verdict.problems for name in names)
            # Without units, 1000 fits wherever 10 does, if the power factor is taken for percent.
            near = change.factor not in {1e-3, 1e3}
            rank = (-len(after.problems), evidence, strange, signs, near, plain)
            found.append((rank, change, then, after))
        if not found:
            return None
        highest, best, values, after = max(found, key=lambda each: each[0])
        if best.factor != 1:
            # Power and current fit each other at any common scale, so they may well be right.
            volts = now | {n: v for n, v in values.items() if self._roles[n].measured == "V"}
            if (verdict := self._judge(volts)).is_as_good_as(after):
                return best, volts, verdict
        texts = [best.text]
        # The value at the next address is often that of the next phase, which fits as well. A
        # grid's frequency has no such neighbour.
        hertz = {
            name: value for name, value in values.items() if self._roles[name].measured == "Hz"
        }
        movable = (best.swap_words or best.offset) and not self._judge(hertz).proofs
        for rank, change, then, _ in found:
            if not change.offset or (rank[0] < highest[0] and rank[1] < highest[1]):
                continue
            # Swapped words put the same register first as the next address does.
            same = best.swap_words and all(
                isclose(value, values.get(name, value), rel_tol=0.01)
                for name, value in then.items()
            )
            if same or movable:
                texts.append(change.text)
        return replace(best, text=" or ".join(dict.fromkeys(texts))), values, after

    def _may_be_hundredfold(
        self, change: Change, changed: list[str], now: dict[str, float], plain: int
    ) -> bool:
        """Say whether a factor of 100 has more plain proofs than a change by 10 the other way.

        Without units, the change by 10 fits, too: it gives the values in kW or in mV.
        """
        groups = ([name for name in changed if self._roles[name].measured == u] for u in "WVA")
        return change.factor in {0.1, 10} and any(
            self._plain_proofs(now | {name: now[name] / change.factor**2 for name in names}) > plain
            for names in groups
            if names
        )

    def _candidates(
        self, verdict: Verdict, now: MappingOf[str, float], held: Registers
    ) -> Iterator[tuple[Change, Collection[str]]]:
        """Give the changes that are tried, those that concern all values first."""
        lowest = min(self._mappings[name].starting_address for name in verdict.problems)
        orders = [each for each in ORDERS if lowest + each.offset >= 0]
        for change in (*orders, *SCALES):
            yield change, now.keys()
        for unit in SIZES:
            names = [name for name in now if self._roles[name].measured == unit]
            for change in (*_OF_UNIT.get(unit, ()), *SCALES):
                # A voltage without a unit is compared as one in mV and in kV already.
                tried = unit == "V" and any(change.factor in self._roles[n].units for n in names)
                if 0 < len(names) < len(now) and not tried:
                    yield change, names
        for alike in dict.fromkeys(self._alike(name, now) for name in verdict.problems):
            if len(alike) > 1:
                yield from ((change, alike) for change in SCALES)
        for name in verdict.problems:
            own = self._mappings[name]
            for change in (*orders, *_OF_UNIT.get(self._roles[name].measured, ()), *SCALES):
                entered = {each + change.offset for each in own.addresses} - {*own.addresses}
                # One value alone cannot move into the registers of its neighbour.
                if not any((own.object_type, each) in held for each in entered):
                    yield change, [name]
        # The total shows that the power of a phase is right, so its voltage or current is wrong.
        phases = {name for each in self._sums for name in each.phases} & verdict.problems.keys()
        if len(phases) == 1:
            pairs = (each.pairs[0] for each in self._circuits if each.power in phases)
            yield from ((SCALES[2], [name]) for name in chain(*pairs))

    def _changed(
        self, now: dict[str, float], change: Change, names: Collection[str], held: Registers
    ) -> dict[str, float]:
        """Return what the values would be, as far as that is known."""
        then = {}
        for name, value in now.items():
            if name in names:
                if change.factor != 1:
                    then[name] = value * change.factor
                elif (found := change.value(self._mappings[name], held)) is not None:
                    then[name] = found * self._roles[name].factor
            else:
                then[name] = value
        return then

    def _shows(
        self, name: str, now: dict[str, float], then: dict[str, float], after: Verdict
    ) -> bool:
        """Say whether this value and its other phases fit worse without their new scale."""
        kept = self._judge(then | {each: now[each] for each in self._alike(name, now)})
        return not kept.is_as_good_as(after)

    def _alike(self, name: str, now: MappingOf[str, float]) -> tuple[str, ...]:
        """Give a value and those of the other phases or strings, which have the same scale."""
        own = self._roles[name]
        if own.place is None:
            return (name,)
        return tuple(
            each
            for each in now
            if (role := self._roles[each]).place is not None
            and (role.quantity, role.part) == (own.quantity, own.part)
        )

    def doubt(
        self,
        name: str,
        read: MappingOf[str, float],
        reason: str,
        change: Change | None = None,
        then: float | None = None,
    ) -> Doubt:
        """Describe a doubt about a value; all numbers are in base units."""
        factor, unit = self._roles[name].factor, self._mappings[name].unit
        if change is None:
            return Doubt(name, read[name] / factor, reason, unit)
        then = read[name] * change.factor if then is None else then
        return Doubt(name, read[name] / factor, reason, unit, change.text, then / factor)


def doubts(mappings: MappingOf[str, Mapping], values: MappingOf[str, Any]) -> list[Doubt]:
    """Give the values of one reading that cannot be right.

    Args:
        mappings: What the device file says of them.
        values: What was read, by name. It is enough to have some of them.
    """
    return Plausibility(mappings).doubts(values)


def summaries(found: Iterable[Doubt]) -> list[tuple[Doubt, str]]:
    """Give one doubt for each change, and a text that names the others that need it, too."""
    groups: dict[str, list[Doubt]] = {}
    for each in found:
        groups.setdefault(each.change or each.name, []).append(each)
    made = []
    for group in groups.values():
        first = next((each for each in group if each.reason != _OTHERS), group[0])
        others = [each.name for each in group if each is not first]
        more = f" and {len(others) - _NAMED} more" if len(others) > _NAMED else ""
        also = f". The same is true of {', '.join(others[:_NAMED])}{more}" if others else ""
        # Only values that rules know are named, and the first one before an address is unknown.
        if first.change.startswith(tuple(each.text for each in ORDERS)):
            also += ". Check the other values for it, too"
        made.append((first, f"{first}{also}"))
    return made


_OF_UNIT: Final = {"W": (SIGNED,), "A": (SIGNED,), "1": (PERCENT,), "Hz": (PERCENT,)}
"""Base unit -> the changes that are tried for its values alone."""
_OTHERS: Final = "other values that are read so cannot be right"
STILL: Final = "and it stands still, so its sensor may be broken"
FITTED: Final = "though the device file has fitted before, so a sensor may be broken"
_MOVING: Final = {"W", "V", "A", "Hz", "power_factor"}
"""The base units and quantities whose values differ from one reading to the next."""
_NOISE: Final = 1e-3
"""A smaller value may be a rounding error, which stands still though its sensor works."""
_ALL: Final = "all values need that scale"
_NAMED: Final = 3
"""Most values that a text names beside the first one."""
_CONVINCING: Final = 2
"""How much evidence a change has to add."""
