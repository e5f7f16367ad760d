# SPDX-License-Identifier: Apache-2.0
"""Physical plausibility rules that correctly decoded meter, inverter and battery values satisfy.

A correct value must never cause a warning, so every rule tolerates devices at night, in standby,
with a failed phase, and behind transformers. A value without a unit only violates a rule if it
does so in every unit that it might have.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass, field
from math import inf, isclose
from typing import Any, Final

from heliograph._tools.plausibility.roles import (
    DC_PARTS,
    MAX_RATIO_ALL_PHASES,
    MAX_RATIO_UNRELATED,
    PHASES,
    Circuit,
    Role,
    Sum,
    possible_ratios,
)

# Nominal phase-to-neutral and phase-to-phase voltages up to 690 V, including the secondary
# voltages of instrument transformers.
_NOMINAL_VOLTAGES: Final = (57.7, 63.5, 100, 110, 120, 127, 208, 230, 240, 277, 347, 400, 480, 690)
_PILOT_SIGNAL_HZ: Final = (980, 1020)
"""The frequency range of an EV charger's control pilot signal."""
_MAX_POWER_FACTOR: Final = 2
"""Some devices encode capacitive loads as power factors above 1."""
_MAX_FRACTION: Final = 1.2
"""Some devices report a state of charge or health slightly above 100%."""
_MIN_TEMPERATURE_C: Final = -100
_MAX_TEMPERATURE_C: Final = 400
_MAX_BELOW_ZERO_C: Final = 60
"""How far below zero a wrapped unsigned temperature may be and still be recognized."""
_TENFOLD_VOLTAGE_MAX_RATIO: Final = 0.11
"""The highest ratio of active to apparent power that a voltage 10 times too large can produce."""
_FAR_BELOW_RATIO: Final = 0.2
"""A power under this fraction of its expected value is implausible."""
_UNITY_POWER_FACTOR: Final = 0.98
"""A power factor of at least this value may be a constant 1 instead of a measurement."""
_NOMINAL_GRID_RANGES_HZ: Final = ((49, 51), (59, 61))
_MIN_GRID_HZ, _MAX_GRID_HZ = 15, 70
"""The range of possible grid frequencies, which includes the 16.7 Hz of railways."""
_MIN_ONBOARD_GRID_HZ, _MAX_ONBOARD_GRID_HZ = 380, 420
"""The range around the 400 Hz of ships and aircraft."""
_ABSURD_GRID_HZ: Final = 1000
_MIN_NOMINAL_VOLTAGE_RATIO, _MAX_NOMINAL_VOLTAGE_RATIO = 0.9, 1.1
_MAX_TYPICAL_COUNTS: Final = 1 << 26
"""A raw integer below this limit is weak evidence that the word and byte order are correct."""
_MIN_TYPICAL_POWER_RATIO, _MAX_TYPICAL_POWER_RATIO = 0.3, 1.05
"""The typical ratio of active to apparent power, for use if the power factor is unknown."""
_MIN_THREE_PHASE_POWER_RATIO, _MAX_THREE_PHASE_POWER_RATIO = 2.4, 3.1
"""The typical ratio of the total active power to the apparent power of a single phase."""
_MIN_MATCHING_SUM_RATIO, _MAX_MATCHING_SUM_RATIO = 0.97, 1.03
"""A total within these ratios to the sum of its phases confirms them."""
_MIN_PLAUSIBLE_SUM_RATIO, _MAX_PLAUSIBLE_SUM_RATIO = 0.2, 5
"""A total outside these ratios to the sum of its phases is implausible."""
_DEAD_PHASE_POWER_W: Final = 1
"""A phase with less power than this reads as zero."""


@dataclass(slots=True)
class Verdict:
    """The result of evaluating the rules: evidence against and for a set of values."""

    problems: dict[str, str] = field(default_factory=dict)
    """The reason why each value violates a rule, by name."""
    impossible: set[str] = field(default_factory=set)
    """The names of values that are impossible regardless of the other values."""
    weak_evidence: int = 0
    """Weak evidence: a score for values of a typical magnitude."""
    strong_evidence: int = 0
    """Strong evidence: a score for checks that passed, such as phases that sum to their total."""

    def refuse(self, name: str, reason: str, *, impossible: bool = False) -> None:
        self.problems.setdefault(name, reason)
        if impossible:
            self.impossible.add(name)

    def is_as_good_as(self, other: Verdict) -> bool:
        return (
            len(self.problems) <= len(other.problems)
            and self.strong_evidence >= other.strong_evidence
        )

    def take_best(self, rule: Callable[..., None], cases: Sequence[tuple[Any, ...]]) -> None:
        """Apply a rule to each case (one per possible unit), and keep the most favorable result."""
        if len(cases) == 1:
            rule(self, *cases[0])
            return
        evaluations = [Verdict() for _ in cases]
        for evaluation, case in zip(evaluations, cases, strict=True):
            rule(evaluation, *case)
        best = min(
            evaluations,
            key=lambda outcome: (
                len(outcome.problems),
                len(outcome.impossible),
                -outcome.strong_evidence,
                -outcome.weak_evidence,
            ),
        )
        for name, reason in best.problems.items():
            self.refuse(name, reason, impossible=name in best.impossible)
        self.weak_evidence += best.weak_evidence
        self.strong_evidence += best.strong_evidence


def evaluate_rules(
    roles: MappingOf[str, Role],
    circuits: Iterable[Circuit],
    sums: Iterable[Sum],
    read: MappingOf[str, float],
) -> Verdict:
    """Evaluate all rules. Values are in base units, or unconverted if they declare no unit."""
    evaluation = Verdict()
    shifted: dict[str, int] = {}
    for name, value in read.items():
        if not value:
            continue
        role = roles[name]
        if _is_wrapped_temperature(role, value):
            evaluation.refuse(name, REASON_UNSIGNED, impossible=True)
            continue
        if role.quantity and value / role.factor in role.range_limits:
            evaluation.refuse(name, "devices use this number to mean 'no value'", impossible=True)
            continue
        evaluation.take_best(
            _check_value, [(name, role, value * multiplier) for multiplier in role.units]
        )
        if role.step:
            counts = round(abs(value) / role.factor / role.step)
            high_word, low_word = divmod(counts, _REGISTER_MODULUS)
            if high_word and low_word in {0, _REGISTER_MODULUS - 1}:
                shifted[name] = counts
            # Swapped bytes leave the last byte empty.
            elif counts < _MAX_TYPICAL_COUNTS and counts % 256:
                evaluation.weak_evidence += 1
    for name in shifted:
        # A counter may rest at such a number by chance, but a power fluctuates.
        if len({*shifted.values()}) > 1 or roles[name].quantity == "power":
            evaluation.refuse(name, REASON_EMPTY_LOW_WORD)
    for circuit in circuits:
        evaluation.take_best(_compare_power, _cases_of_circuit(roles, circuit, read))
    for phase_sum in sums:
        phases = [unit for name in phase_sum.phases for unit in roles[name].units]
        units = possible_ratios(roles[phase_sum.total].units, phases)
        evaluation.take_best(_compare_sum, [(phase_sum, read, multiplier) for multiplier in units])
    return evaluation


def _is_wrapped_temperature(role: Role, value: float) -> bool:
    """Return whether a value is a temperature below zero that was read as an unsigned integer."""
    if role.unsigned is None or value <= _MAX_TEMPERATURE_C:
        return False
    # A register without a scale may count tenths of a degree.
    return role.unsigned.highest - value < _MAX_BELOW_ZERO_C * max(1, 10 * role.unsigned.step)


def _cases_of_circuit(
    roles: MappingOf[str, Role], circuit: Circuit, read: MappingOf[str, float]
) -> list[tuple[Any, ...]]:
    """Return one case for each combination of possible units of the power and power factor."""
    apparent = [
        volts * amperes
        for voltage, current in circuit.pairs
        for volts in roles[voltage].units
        if volts <= 1 or read.get(voltage, 0) < _NOMINAL_VOLTAGES[0]  # 230 does not mean kV
        for amperes in roles[current].units
    ]
    return [
        (circuit, read, power, power_factor)
        for power in possible_ratios(roles[circuit.power].units, apparent)
        for power_factor in (roles[circuit.factor].units if circuit.factor else (1,))
    ]


REASON_UNSIGNED: Final = "it is near the top of its unsigned range"
REASON_EMPTY_LOW_WORD: Final = "its low word is empty"
"""A violation in the raw registers, which no scale change can resolve."""
_REGISTER_MODULUS: Final = 1 << 16

# Base unit -> (minimum nonzero magnitude, maximum magnitude, typical range).
MAGNITUDES: Final[dict[str, tuple[float, float, tuple[float, float]]]] = {
    "W": (1e-9, 1e11, (1, 1e5)),
    "V": (1e-9, 1e6, (10, 1000)),
    "A": (1e-9, 1e6, (0.05, 100)),
    "Hz": (1e-9, 1e9, (45, 65)),
    "1": (1e-9, 1e9, (0.01, 1)),
    "W.h": (1e-9, 1e16, (100, 1e10)),
    "Cel": (1e-9, 1e4, (1, 100)),
}


def _check_value(evaluation: Verdict, name: str, role: Role, value: float) -> None:
    minimum, maximum, typical = MAGNITUDES[role.measured]
    if abs(value) > maximum:
        evaluation.refuse(name, "it is implausibly large", impossible=True)
    elif abs(value) < minimum:  # not impossible, because it may be a rounding residue of a sum
        evaluation.refuse(name, "it is implausibly close to 0")
    elif typical[0] <= abs(value) <= typical[1]:
        evaluation.weak_evidence += 1
    if role.quantity in _RULES:
        _RULES[role.quantity](evaluation, name, role, value)


def _is_nominal_frequency(hertz: float) -> bool:
    return any(low <= hertz <= high for low, high in _NOMINAL_GRID_RANGES_HZ)


def _check_grid_frequency(evaluation: Verdict, name: str, _role: Role, value: float) -> None:
    if _is_nominal_frequency(value):
        evaluation.strong_evidence += 3
    elif not (
        _MIN_GRID_HZ <= value <= _MAX_GRID_HZ
        or _MIN_ONBOARD_GRID_HZ <= value <= _MAX_ONBOARD_GRID_HZ
    ):
        reason = "a grid has 50 or 60 Hz"
        evaluation.refuse(name, reason, impossible=value < 0 or value > _ABSURD_GRID_HZ)


def _check_any_frequency(evaluation: Verdict, name: str, _role: Role, value: float) -> None:
    """Check a frequency that may not be the grid's. A motor drive can have any low frequency."""
    if _is_nominal_frequency(value):
        evaluation.strong_evidence += 3
    elif (
        abs(value) > _MAX_ONBOARD_GRID_HZ
        and not _PILOT_SIGNAL_HZ[0] <= value <= _PILOT_SIGNAL_HZ[1]
    ):
        evaluation.refuse(name, "a grid has 50 or 60 Hz")


def _report_misnamed(evaluation: Verdict, name: str, _role: Role, _value: float) -> None:
    reason = "its `meaning` is not a standard name; use one such as voltage_l1, or other"
    evaluation.refuse(name, reason, impossible=True)


def _check_voltage(evaluation: Verdict, name: str, role: Role, value: float) -> None:
    if role.part in DC_PARTS:
        return
    if value < 0:
        alternates = bool(role.part or role.place in PHASES)  # a bare `voltage` may be DC
        evaluation.refuse(name, "an AC voltage cannot be negative", impossible=alternates)
    elif _is_nominal(value):
        evaluation.strong_evidence += 1


def _is_nominal(voltage: float) -> bool:
    return any(
        _MIN_NOMINAL_VOLTAGE_RATIO * nominal <= voltage <= _MAX_NOMINAL_VOLTAGE_RATIO * nominal
        for nominal in _NOMINAL_VOLTAGES
    )


def _check_power_factor(evaluation: Verdict, name: str, _role: Role, value: float) -> None:
    if abs(value) > _MAX_POWER_FACTOR:
        evaluation.refuse(name, "a power factor is between -1 and 1", impossible=True)


def _check_fraction(evaluation: Verdict, name: str, _role: Role, value: float) -> None:
    if not 0 <= value <= _MAX_FRACTION:
        evaluation.refuse(name, "a percentage is between 0 and 100 %", impossible=True)


def _check_temperature(evaluation: Verdict, name: str, _role: Role, value: float) -> None:
    if not _MIN_TEMPERATURE_C <= value <= _MAX_TEMPERATURE_C:
        evaluation.refuse(name, "this temperature is implausible", impossible=True)


_RULES: Final[dict[str, Callable[[Verdict, str, Role, float], None]]] = {
    "frequency": _check_grid_frequency,
    "hertz": _check_any_frequency,
    "misnamed": _report_misnamed,
    "voltage": _check_voltage,
    "power_factor": _check_power_factor,
    "charge": _check_fraction,
    "health": _check_fraction,
    "temperature": _check_temperature,
}


def _compare_power(
    evaluation: Verdict,
    circuit: Circuit,
    read: MappingOf[str, float],
    unit: float,
    power_factor_unit: float,
) -> None:
    power = abs(read.get(circuit.power, 0.0)) * unit
    apparent = 0.0
    for voltage, current in circuit.pairs:
        if voltage not in read or current not in read:
            return
        apparent += abs(read[voltage] * read[current])
    if apparent < _NOISE_FLOOR_W:
        return
    ratio = power / apparent
    first_voltage, _ = circuit.pairs[0]
    alternating = circuit.factor != "" and circuit.most != MAX_RATIO_UNRELATED
    power_factor = (
        1.0
        if circuit.factor == ""
        else abs(read.get(circuit.factor or "", inf)) * power_factor_unit
    )
    if abs(ratio - power_factor) <= _POWER_FACTOR_TOLERANCE:
        exact = power_factor > 0 and isclose(ratio, power_factor, rel_tol=_POWER_FACTOR_TOLERANCE)
        if exact or power_factor > 0.1:
            evaluation.strong_evidence += 2
        elif power_factor > 0.01:  # any two small numbers are close, so they are weaker evidence
            evaluation.strong_evidence += 1
    elif (
        power >= _NOISE_FLOOR_W
        and ratio < _TENFOLD_VOLTAGE_MAX_RATIO
        and alternating
        and _is_tenfold(read[first_voltage])
    ):
        evaluation.refuse(
            first_voltage, "it matches neither a nominal voltage nor the power and current"
        )
    elif power_factor > 1:  # the power factor is unknown
        # The device may report only one of its three phases.
        is_three_phase = circuit.most == MAX_RATIO_ALL_PHASES and len(circuit.pairs) == 1
        fits_one_phase = _MIN_TYPICAL_POWER_RATIO <= ratio <= _MAX_TYPICAL_POWER_RATIO
        fits_three_phases = _MIN_THREE_PHASE_POWER_RATIO <= ratio <= _MAX_THREE_PHASE_POWER_RATIO
        if fits_one_phase or (is_three_phase and fits_three_phases):
            evaluation.strong_evidence += 2
    # Some inverters always report a power factor of 1, even when they mostly draw reactive power.
    elif (
        power >= _MAX_STANDBY_POWER_W
        and ratio < _FAR_BELOW_RATIO * power_factor
        and (power_factor < _UNITY_POWER_FACTOR or circuit.factor == "")
    ):
        evaluation.refuse(circuit.power, "it is far below voltage times current")
    if ratio > circuit.most and power >= _NOISE_FLOOR_W:
        evaluation.refuse(circuit.power, "it is far above voltage times current")
    elif (
        power >= _NOISE_FLOOR_W
        and ratio > _POWER_FACTOR_TOLERANCE
        and isclose(ratio, 1000 * power_factor, rel_tol=_POWER_FACTOR_TOLERANCE)
    ):
        evaluation.refuse(circuit.power, "it is far above what the power factor implies")


def _is_tenfold(voltage: float) -> bool:
    return not _is_nominal(voltage) and _is_nominal(voltage / 10)


def _compare_sum(
    evaluation: Verdict, phase_sum: Sum, read: MappingOf[str, float], unit: float
) -> None:
    phases = [read[name] for name in phase_sum.phases if name in read]
    total = abs(read.get(phase_sum.total, 0.0)) * unit
    # If one phase exports what another imports, the total is too small to compare.
    if len(phases) < len(phase_sum.phases) or min(phases) < 0 < max(phases) or not total:
        return
    added = abs(sum(phases))
    if max(total, added) < _NOISE_FLOOR_W or not added:
        return
    if _MIN_MATCHING_SUM_RATIO <= total / added <= _MAX_MATCHING_SUM_RATIO:
        evaluation.strong_evidence += 2
    elif sum(abs(phase) < _DEAD_PHASE_POWER_W for phase in phases) == 1:
        return  # that phase's sensor may be broken, which no change to the map would fix
    elif (
        max(total, added) >= _MAX_STANDBY_POWER_W
        and not _MIN_PLAUSIBLE_SUM_RATIO <= total / added <= _MAX_PLAUSIBLE_SUM_RATIO
    ):
        evaluation.refuse(phase_sum.total, "the phases do not add up to it")


_NOISE_FLOOR_W: Final = 50.0
"""Powers (in W or VA) below this level are noise and are not compared."""
_POWER_FACTOR_TOLERANCE: Final = 0.05
"""Tolerance between the reported power factor and power / (voltage * current)."""
_MAX_STANDBY_POWER_W: Final = 300.0
"""Powers below this level may be standby consumption."""
