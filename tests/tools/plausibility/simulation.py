# SPDX-License-Identifier: Apache-2.0
"""Simulates a house or a factory with PV and a battery, as the registers of any profile show it.

It also generates device files with common mistakes.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from heliograph.modboss import ModbossError, Schema
from heliograph.modboss.profiles._lookup import Profile
from heliograph.modboss.profiles._vocabulary import meaning

DAY_S = 86400


@dataclass(frozen=True)
class Site:
    """The electrical properties of an installation."""

    voltage: float = 230.0
    frequency: float = 50.0
    phases: int = 3
    load: float = 1.0
    """The load, as a multiple of a typical house's."""
    pv: float = 6000.0
    """The PV power at noon, in watts."""
    phase_outage_s: range = range(0)
    """The seconds of the week in which phase 2 has no voltage."""
    min_power_factor: float = 0.15


SITES = {
    "house": Site(),
    "one phase": Site(phases=1, pv=3000.0),
    "60 Hz, 120 V": Site(voltage=120.0, frequency=60.0),
    "between phases": Site(voltage=400.0, load=20.0),
    "medium voltage": Site(voltage=11547.0, load=3000.0, pv=0.0),
    "a failed phase": Site(phase_outage_s=range(DAY_S // 3, DAY_S // 2)),
    "a large house": Site(load=3.0),
    "motors and transformers": Site(load=10.0, min_power_factor=0.02, pv=0.0),
}


@dataclass
class SimulatedPlant:
    """The power flows at a site, which change with each call of `advance`."""

    site: Site
    seed: int = 1
    time_s: float = 0.0
    loads: list[float] = field(default_factory=lambda: [100.0] * 3)
    power_factors: list[float] = field(default_factory=lambda: [0.9] * 3)
    charge: float = 0.5
    energy: dict[str, float] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.random = random.Random(self.seed)
        for counter in ("import", "export", "pv", "produced", "charged", "discharged"):
            self.energy[counter] = self.random.uniform(1e5, 9e7)
        self.advance(1.0)

    def advance(self, seconds: float) -> None:
        """Simulate the next `seconds` as one step."""
        rng, site = self.random, self.site
        self.time_s += seconds
        hour = self.time_s % DAY_S / 3600
        failed = int(self.time_s) % (7 * DAY_S) in site.phase_outage_s
        night = hour < 6 or hour > 23
        for phase in range(3):
            if rng.random() < seconds / (1800 if night else 300):  # a load switches
                self.loads[phase] = site.load * (
                    rng.choice([2, 15, 40]) if night else rng.choice([60, 200, 900, 2500])
                )
                self.power_factors[phase] = rng.uniform(site.min_power_factor, 1.0)
        live = [phase < site.phases and not (failed and phase == 1) for phase in range(3)]
        self.voltages = [site.voltage * rng.gauss(1, 0.01) * on for on in live]
        self.frequency = rng.gauss(site.frequency, 0.02)
        use = [load * rng.gauss(1, 0.02) * on for load, on in zip(self.loads, live, strict=True)]
        cloud = 0.6 + 0.4 * math.sin(self.time_s / 700)
        self.pv = max(0.0, site.pv * math.sin(math.pi * (hour - 6) / 12)) * cloud
        deficit = sum(use) - self.pv
        control = rng.gauss(0, 5)
        self.battery = max(-3000.0, min(3000.0, deficit + control)) if site.pv else 0.0
        if (self.charge <= 0.05 and self.battery > 0) or (self.charge >= 1 and self.battery < 0):
            self.battery = 0.0
        self.charge = min(1.0, max(0.05, self.charge - self.battery * seconds / 3600 / 10000))
        self.inverter = [(self.pv + self.battery) / sum(live) * on for on in live]
        self.powers = [used - generated for used, generated in zip(use, self.inverter, strict=True)]
        self.apparent = [
            math.hypot(power, used * math.sqrt(1 / share**2 - 1))
            for power, used, share in zip(self.powers, use, self.power_factors, strict=True)
        ]
        hours = seconds / 3600
        net, generated = sum(self.powers), self.pv + self.battery
        for name, power in {
            "import": net,
            "export": -net,
            "pv": self.pv,
            "produced": generated,
            "charged": -self.battery,
            "discharged": self.battery,
        }.items():
            self.energy[name] += max(0.0, power) * hours

    def value(self, name: str, kind: str) -> Any:
        """Return the current value for a profile's mapping, or None if it isn't simulated."""
        parsed = meaning(name)
        if parsed is None:
            return None
        quantity, part, place = parsed
        is_inverter_output = part is None and kind == "inverter"
        powers = self.inverter if is_inverter_output else self.powers
        # An inverter's filter draws reactive power, even at night.
        apparent = (
            [
                math.hypot(phase_power, 150.0 * (voltage > 0))
                for phase_power, voltage in zip(powers, self.voltages, strict=True)
            ]
            if is_inverter_output
            else self.apparent
        )
        phase = int(place[1]) - 1 if place and place[0] == "l" else None
        total = sum(powers)
        if part == "load":
            powers, total = (
                [p + i for p, i in zip(self.powers, self.inverter, strict=True)],
                sum(self.powers) + sum(self.inverter),
            )
        if part == "pv" and quantity in {"power", "energy"}:
            share = {"1": 0.6, "2": 0.4, None: 1.0}.get(place, 1 / 3)
            return self.pv * share if quantity == "power" else self.energy["pv"]
        if part == "battery":
            return {
                "power": self.battery,
                "voltage": 250.0,
                "current": self.battery / 250.0,
                "charge": self.charge,
                "temperature": 25.0,
                "power_charge": max(0.0, -self.battery),
                "power_discharge": max(0.0, self.battery),
                "energy_charged": self.energy["charged"],
                "energy_discharged": self.energy["discharged"],
                "charging": self.battery < 0,
            }.get(quantity, 1)
        if quantity in {"active_power", "power"}:
            return total if phase is None else powers[phase]
        if quantity == "voltage":
            return self.voltages[phase or 0]
        if quantity == "current":
            return (
                apparent[phase or 0] / self.voltages[phase or 0]
                if self.voltages[phase or 0]
                else 0.0
            )
        if quantity == "power_factor":
            power, apparent_power = (
                (total, sum(apparent)) if phase is None else (powers[phase], apparent[phase])
            )
            return max(-1.0, min(1.0, power / apparent_power)) if apparent_power else 1.0
        return {
            "frequency": self.frequency,
            "power_import": max(0.0, total),
            "power_export": max(0.0, -total),
            "energy_import": self.energy["import"],
            "energy_export": self.energy["export"],
            "energy_produced": self.energy["produced"],
            "temperature": 35.0,
            "state": 1,
        }.get(quantity)


class SimulatedRegisters:
    """The registers of a device with a given profile."""

    def __init__(self, profile: Profile) -> None:
        self.profile = profile
        self.mappings = [
            mapping for mapping in profile.schema.mappings.values() if not mapping.shares
        ]
        self.contents: dict[tuple[str, int], int] = {}

    def update_from(self, plant: SimulatedPlant) -> None:
        """Store the plant's current values."""
        for mapping in self.mappings:
            value = plant.value(mapping.name, self.profile.kind)
            if value is None:
                continue
            for candidate in (value, round(value), None, 0):  # some codecs only accept integers
                try:
                    registers = mapping.encode(candidate)
                except ModbossError:
                    continue
                break
            self.contents |= {
                (mapping.object_type, address): register
                for address, register in zip(mapping.addresses, registers, strict=True)
            }

    def read(self, schema: type[Schema]) -> dict[str, Any]:
        """Decode the registers with a schema, omitting invalid and ignored values."""
        values = {}
        for name, mapping in schema.mappings.items():
            registers = [
                self.contents.get((mapping.object_type, address), 0)
                for address in mapping.addresses
            ]
            try:
                value = mapping.decode(registers)
            except ModbossError:
                continue
            if value is not None and not mapping.ignore.reason(value):
                values[name] = value
        return values


def _opposite_order(order: str | None) -> str:
    return "big" if order == "little" else "little"


def _multiply_scale(mapping: dict[str, Any], factor: float) -> None:
    mapping["scale"] = f"{float(mapping.get('scale', 1)) * factor:.9g}"


def _swap_words(mapping: dict[str, Any]) -> None:
    if any(size in mapping.get("codec", "") for size in ("32", "64")):
        mapping["word_order"] = _opposite_order(mapping.get("word_order"))


def _swap_bytes(mapping: dict[str, Any]) -> None:
    if "codec" in mapping:
        mapping["byte_order"] = "little"


def _increment_address(mapping: dict[str, Any]) -> None:
    mapping["address"] += 1


def _scale_mistake(units: str, factor: float) -> Callable[[dict[str, Any]], None]:
    def change(mapping: dict[str, Any]) -> None:
        if mapping.get("unit") in units.split() and "codec" in mapping:
            _multiply_scale(mapping, factor)

    return change


class Mistake(NamedTuple):
    """A common mistake in a device file."""

    apply: Callable[[dict[str, Any]], None]
    """Introduces the mistake into one mapping."""
    correction: str
    """The change that the plausibility check should suggest."""


MISTAKES = {
    "words swapped": Mistake(_swap_words, "swapped words"),
    "bytes swapped": Mistake(_swap_bytes, "swapped bytes"),
    "address one too high": Mistake(_increment_address, "an address one lower"),
    "all values times 10": Mistake(
        _scale_mistake("W V A Hz 1 W.h Cel", 10), "a scale 10 times smaller"
    ),
    "power times 1000": Mistake(_scale_mistake("W", 1000), "a scale 1000 times smaller"),
    "energy times 10": Mistake(_scale_mistake("W.h", 10), "a scale 10 times smaller"),
}


# The scales that a device file without units may use: the factor for the values of each unit.
IMPLICIT_UNIT_FACTORS: dict[str, dict[str, float]] = {
    "W": {},
    "kW": {"W": 1e-3, "W.h": 1e-3, "1": 100},
    "kWh": {"W.h": 1e-3, "A": 1e3},
}


def schema_with_mistake(
    profile: Profile, mistake: str | None, directory: Path, implicit_units: str | None = None
) -> type[Schema]:
    """Build a profile's schema with a mistake, without units, or both."""
    document = yaml.safe_load(profile.path.read_text("utf-8"))
    for kind in ("holding_registers", "input_registers"):
        for mapping in document.get(kind, {}).values():
            if isinstance(mapping.get("unit"), int):
                mapping["unit"] = str(mapping["unit"])
            if mistake and "address" in mapping:
                MISTAKES[mistake].apply(mapping)
            if (
                implicit_units
                and (unit := mapping.pop("unit", None)) in IMPLICIT_UNIT_FACTORS[implicit_units]
                and "codec" in mapping
            ):
                _multiply_scale(mapping, IMPLICIT_UNIT_FACTORS[implicit_units][unit])
    path = directory / f"{profile.name.replace('/', '-')}.yaml"
    path.write_text(yaml.safe_dump(document, sort_keys=False), "utf-8")
    return Schema.from_file(path)


def site_for_profile(profile: Profile, site: str = "house") -> Site:
    """Return the named site, with only one phase for a single-phase device."""
    single = "voltage" in profile.schema.mappings or profile.name.endswith("-l1")
    return replace(SITES[site], phases=1) if single else SITES[site]
