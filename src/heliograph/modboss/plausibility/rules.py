# SPDX-License-Identifier: Apache-2.0
"""Rules of physics that the values of a meter, an inverter or a battery keep, if it is read right.

A right value must never be doubted. So all rules leave room for what devices do at night, in
standby, with a failed phase and behind transformers. A value without a unit breaks a rule only if
it does so in each unit that it may have.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf, isclose
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.plausibility.roles import (
    ALL_PHASES,
    DIRECT,
    PHASES,
    UNRELATED,
    quotients,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.plausibility.roles import Circuit, Role, Sum

# Nominal voltages between a phase and neutral, and between phases, up to 690 V; and those of
# transformers for measuring.
_NOMINAL: Final = (57.7, 63.5, 100, 110, 120, 127, 208, 230, 240, 277, 347, 400, 480, 690)


@dataclass(slots=True)
class Verdict:
    """What speaks against some values, and for them."""

    problems: dict[str, str] = field(default_factory=dict)
    """Name -> why it is strange."""
    absurd: set[str] = field(default_factory=set)
    """The names whose values no device has, whatever its other values are."""
    signs: int = 0
    """How many values are of a usual size."""
    proofs: int = 0
    """How much shows that the values are right, as if phases add up to their total."""

    def refuse(self, name: str, reason: str, *, absurd: bool = False) -> None:
        self.problems.setdefault(name, reason)
        if absurd:
            self.absurd.add(name)

    def is_as_good_as(self, other: Verdict) -> bool:
        return len(self.problems) <= len(other.problems) and self.proofs >= other.proofs

    def take_best(self, rule: Callable[..., None], cases: Sequence[tuple[Any, ...]]) -> None:
        """Apply a rule to the case that keeps it best; there is one for each possible unit."""
        if len(cases) == 1:
            rule(self, *cases[0])
            return
        tried = [Verdict() for _ in cases]
        for verdict, case in zip(tried, cases, strict=True):
            rule(verdict, *case)
        best = min(tried, key=lambda v: (len(v.problems), len(v.absurd), -v.proofs, -v.signs))
        for name, reason in best.problems.items():
            self.refuse(name, reason, absurd=name in best.absurd)
        self.signs += best.signs
        self.proofs += best.proofs


def judge(
    roles: MappingOf[str, Role],
    circuits: Iterable[Circuit],
    sums: Iterable[Sum],
    read: MappingOf[str, float],
) -> Verdict:
    """Compare values with the rules: in base units, or as they are read if they have no unit."""
    verdict, shifted = Verdict(), {}
    for name, value in read.items():
        if not value:
            continue
        role = roles[name]
        if role.quantity and value / role.factor in role.ends:
            verdict.refuse(name, "devices mean by this number that they have no value", absurd=True)
            continue
        verdict.take_best(_value, [(name, role, value * each) for each in role.units])
        if role.step:
            counts = round(abs(value) / role.factor / role.step)
            if counts >= _WORD and counts % _WORD in {0, _WORD - 1}:
                shifted[name] = counts
            elif counts < _WORD << 10 and counts % 256:  # swapped bytes leave the last byte empty
                verdict.signs += 1
    for name in shifted:
        # A counter may stand at such a number by chance, but a power moves on.
        if len({*shifted.values()}) > 1 or roles[name].quantity == "power":
            verdict.refuse(name, EMPTY)
    for circuit in circuits:
        verdict.take_best(_compare_power, _cases_of_circuit(roles, circuit, read))
    for given in sums:
        phases = [unit for name in given.phases for unit in roles[name].units]
        units = quotients(roles[given.total].units, phases)
        verdict.take_best(_compare_sum, [(given, read, each) for each in units])
    return verdict


def _cases_of_circuit(
    roles: MappingOf[str, Role], circuit: Circuit, read: MappingOf[str, float]
) -> list[tuple[Any, ...]]:
    """Give what the power and the power factor may have to be multiplied by, for lack of units."""
    apparent = [
        volts * amperes
        for voltage, current in circuit.pairs
        for volts in roles[voltage].units
        if volts <= 1 or read.get(voltage, 0) < _NOMINAL[0]  # 230 does not mean kV
        for amperes in roles[current].units
    ]
    return [
        (circuit, read, power, share)
        for power in quotients(roles[circuit.power].units, apparent)
        for share in (roles[circuit.factor].units if circuit.factor else (1,))
    ]


EMPTY: Final = "its last register is empty"
"""A reason that is about registers, so that no scale ends it."""
_WORD: Final = 1 << 16

# Base unit -> the least and the greatest size that a device has, and what is usual.
SIZES: Final[dict[str, tuple[float, float, tuple[float, float]]]] = {
    "W": (1e-9, 1e11, (1, 1e5)),
    "V": (1e-9, 1e6, (10, 1000)),
    "A": (1e-9, 1e6, (0.05, 100)),
    "Hz": (1e-9, 1e9, (45, 65)),
    "1": (1e-9, 1e9, (0.01, 1)),
    "W.h": (1e-9, 1e16, (100, 1e10)),
    "Cel": (1e-9, 1e4, (1, 100)),
}


def _value(verdict: Verdict, name: str, role: Role, value: float) -> None:
    least, most, usual = SIZES[role.measured]
    if abs(value) > most:
        verdict.refuse(name, "no device has so much", absurd=True)
    elif abs(value) < least:  # it may be what is left of a sum
        verdict.refuse(name, "no device has so little, but for 0")
    elif usual[0] <= abs(value) <= usual[1]:
        verdict.signs += 1
    if role.quantity in _RULES:
        _RULES[role.quantity](verdict, name, role, value)


def _frequency(verdict: Verdict, name: str, _role: Role, value: float) -> None:
    if 49 <= value <= 51 or 59 <= value <= 61:
        verdict.proofs += 3
    elif not (15 <= value <= 70 or 380 <= value <= 420):  # railways, and ships and aircraft
        reason = "a grid has 50 or 60 Hz"
        verdict.refuse(name, reason, absurd=value < 0 or value > 1000)


def _hertz(verdict: Verdict, name: str, _role: Role, value: float) -> None:
    """Judge a frequency that is known by its unit alone: a drive has any low one."""
    if 49 <= value <= 51 or 59 <= value <= 61:
        verdict.proofs += 3
    elif abs(value) > 420 and not 980 <= value <= 1020:  # the pilot signal of a wallbox
        verdict.refuse(name, "a grid has 50 or 60 Hz")


def _misnamed(verdict: Verdict, name: str, _role: Role, _value: float) -> None:
    reason = "its `meaning` is no name of profiles; write one such as voltage_l1, or other"
    verdict.refuse(name, reason, absurd=True)


def _voltage(verdict: Verdict, name: str, role: Role, value: float) -> None:
    if role.part in DIRECT:
        return
    if value < 0:
        alternates = bool(role.part or role.place in PHASES)  # `voltage` may be a direct one
        verdict.refuse(name, "an alternating voltage is not negative", absurd=alternates)
    elif _is_nominal(value):
        verdict.proofs += 1


def _is_nominal(voltage: float) -> bool:
    return any(0.9 * each <= voltage <= 1.1 * each for each in _NOMINAL)


def _power_factor(verdict: Verdict, name: str, _role: Role, value: float) -> None:
    if abs(value) > 2:  # some devices count on above 1 where the load is capacitive
        verdict.refuse(name, "a power factor is between -1 and 1", absurd=True)


def _share(verdict: Verdict, name: str, _role: Role, value: float) -> None:
    if not 0 <= value <= 1.2:  # some devices show a little more than all
        verdict.refuse(name, "a share is between 0 and 100 %", absurd=True)


def _temperature(verdict: Verdict, name: str, _role: Role, value: float) -> None:
    if not -100 <= value <= 400:
        verdict.refuse(name, "no device has this temperature", absurd=True)


_RULES: Final[dict[str, Callable[[Verdict, str, Role, float], None]]] = {
    "frequency": _frequency,
    "hertz": _hertz,
    "misnamed": _misnamed,
    "voltage": _voltage,
    "power_factor": _power_factor,
    "charge": _share,
    "health": _share,
    "temperature": _temperature,
}


def _compare_power(
    verdict: Verdict, circuit: Circuit, read: MappingOf[str, float], unit: float, share_unit: float
) -> None:
    power = abs(read.get(circuit.power, 0.0)) * unit
    apparent = 0.0
    for voltage, current in circuit.pairs:
        if voltage not in read or current not in read:
            return
        apparent += abs(read[voltage] * read[current])
    if apparent < _LEAST:
        return
    ratio, first = power / apparent, circuit.pairs[0][0]
    alternating = circuit.factor != "" and circuit.most != UNRELATED
    share = 1.0 if circuit.factor == "" else abs(read.get(circuit.factor or "", inf)) * share_unit
    if abs(ratio - share) <= _AGREES:
        exact = share > 0 and isclose(ratio, share, rel_tol=_AGREES)
        # Little is near any other little.
        verdict.proofs += 2 if exact else (share > 0.01) + (share > 0.1)
    elif power >= _LEAST and ratio < 0.11 and alternating and _is_tenfold(read[first]):
        verdict.refuse(first, "it is near no nominal voltage, and does not fit power and current")
    elif share > 1:  # it is not known
        # One phase may stand for three.
        three = circuit.most == ALL_PHASES and len(circuit.pairs) == 1
        verdict.proofs += 2 * (0.3 <= ratio <= 1.05 or (three and 2.4 <= ratio <= 3.1))
    # Some inverters always show 1, also while they take almost nothing but reactive power.
    elif power >= _MUCH and ratio < 0.2 * share and (share < 0.98 or circuit.factor == ""):
        verdict.refuse(circuit.power, "it is far below voltage times current")
    if ratio > circuit.most and power >= _LEAST:
        verdict.refuse(circuit.power, "it is far above voltage times current")
    elif power >= _LEAST and ratio > _AGREES and isclose(ratio, 1000 * share, rel_tol=_AGREES):
        verdict.refuse(circuit.power, "it is far above what the power factor says")


def _is_tenfold(voltage: float) -> bool:
    return not _is_nominal(voltage) and _is_nominal(voltage / 10)


def _compare_sum(verdict: Verdict, given: Sum, read: MappingOf[str, float], unit: float) -> None:
    phases = [read[name] for name in given.phases if name in read]
    total = abs(read.get(given.total, 0.0)) * unit
    # Where one phase gives what another one takes, little is left of the total.
    if len(phases) < len(given.phases) or min(phases) < 0 < max(phases) or not total:
        return
    added = abs(sum(phases))
    if max(total, added) < _LEAST or not added:
        return
    if 0.97 <= total / added <= 1.03:
        verdict.proofs += 2
    elif sum(abs(each) < 1 for each in phases) == 1:
        return  # the sensor of that phase may be broken, which no change of the map would fix
    elif max(total, added) >= _MUCH and not 0.2 <= total / added <= 5:
        verdict.refuse(given.total, "the phases do not add up to it")


_LEAST: Final = 50.0
"""Watts and volt-amperes from which on they are compared: above what noise makes."""
_AGREES: Final = 0.05
"""By how much a power factor may differ from power by voltage and current."""
_MUCH: Final = 300.0
"""Watts from which on a power is no standby."""
