# SPDX-License-Identifier: Apache-2.0
"""A house or a factory with PV and a battery, as the registers of any profile show it.

Also device files with the mistakes that people make.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import yaml

from heliograph.modboss import ModbossError, Schema
from heliograph.modboss.profiles.lookup import Profile
from heliograph.modboss.profiles.vocabulary import meaning

DAY = 86400


@dataclass(frozen=True)
class Site:
    """A place where a device is."""

    voltage: float = 230.0
    frequency: float = 50.0
    phases: int = 3
    load: float = 1.0
    """How many times the load of a house."""
    pv: float = 6000.0
    """Watts at noon."""
    failed: range = range(0)
    """Seconds in which phase 2 has no voltage."""
    reactive: float = 0.15
    """Least part of the apparent power that a load takes as active power."""


SITES = {
    "house": Site(),
    "one phase": Site(phases=1, pv=3000.0),
    "60 Hz, 120 V": Site(voltage=120.0, frequency=60.0),
    "between phases": Site(voltage=400.0, load=20.0),
    "medium voltage": Site(voltage=11547.0, load=3000.0, pv=0.0),
    "a failed phase": Site(failed=range(DAY // 3, DAY // 2)),
    "a large house": Site(load=3.0),
    "motors and transformers": Site(load=10.0, reactive=0.02, pv=0.0),
}


@dataclass
class Plant:
    """What flows there; `pass_time` moves it on."""

    site: Site
    seed: int = 1
    at: float = 0.0
    loads: list[float] = field(default_factory=lambda: [100.0] * 3)
    shares: list[float] = field(default_factory=lambda: [0.9] * 3)
    charge: float = 0.5
    energy: dict[str, float] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.random = random.Random(self.seed)
        for each in ("import", "export", "pv", "produced", "charged", "discharged"):
            self.energy[each] = self.random.uniform(1e5, 9e7)
        self.pass_time(1.0)

    def pass_time(self, seconds: float) -> None:
        chance, site = self.random, self.site
        self.at += seconds
        hour = self.at % DAY / 3600
        failed = int(self.at) % (7 * DAY) in site.failed
        night = hour < 6 or hour > 23
        for phase in range(3):
            if chance.random() < seconds / (1800 if night else 300):  # something goes on or off
                self.loads[phase] = site.load * (
                    chance.choice([2, 15, 40]) if night else chance.choice([60, 200, 900, 2500])
                )
                self.shares[phase] = chance.uniform(site.reactive, 1.0)
        live = [phase < site.phases and not (failed and phase == 1) for phase in range(3)]
        self.voltages = [site.voltage * chance.gauss(1, 0.01) * on for on in live]
        self.frequency = chance.gauss(site.frequency, 0.02)
        use = [load * chance.gauss(1, 0.02) * on for load, on in zip(self.loads, live, strict=True)]
        cloud = 0.6 + 0.4 * math.sin(self.at / 700)
        self.pv = max(0.0, site.pv * math.sin(math.pi * (hour - 6) / 12)) * cloud
        missing = sum(use) - self.pv
        control = chance.gauss(0, 5)
        self.battery = max(-3000.0, min(3000.0, missing + control)) if site.pv else 0.0
        if (self.charge <= 0.05 and self.battery > 0) or (self.charge >= 1 and self.battery < 0):
            self.battery = 0.0
        self.charge = min(1.0, max(0.05, self.charge - self.battery * seconds / 3600 / 10000))
        self.inverter = [(self.pv + self.battery) / sum(live) * on for on in live]
        self.powers = [used - made for used, made in zip(use, self.inverter, strict=True)]
        self.apparent = [
            math.hypot(power, used * math.sqrt(1 / share**2 - 1))
            for power, used, share in zip(self.powers, use, self.shares, strict=True)
        ]
        hours = seconds / 3600
        net, made = sum(self.powers), self.pv + self.battery
        for name, power in {
            "import": net,
            "export": -net,
            "pv": self.pv,
            "produced": made,
            "charged": -self.battery,
            "discharged": self.battery,
        }.items():
            self.energy[name] += max(0.0, power) * hours

    def value(self, name: str, kind: str, known: Mapping[str, object]) -> Any:
        """Return what a value of a profile is; None if there is none here."""
        found = meaning(name)
        if found is None:
            return None
        quantity, part, place = found
        own = part is None and kind == "inverter"
        powers = self.inverter if own else self.powers
        # An inverter's filter takes some reactive power, at night, too.
        apparent = (
            [
                math.hypot(each, 150.0 * (u > 0))
                for each, u in zip(powers, self.voltages, strict=True)
            ]
            if own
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
            power, all_of = (
                (total, sum(apparent)) if phase is None else (powers[phase], apparent[phase])
            )
            return max(-1.0, min(1.0, power / all_of)) if all_of else 1.0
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


class Registers:
    """The registers of a device with a profile, at such a place."""

    def __init__(self, profile: Profile) -> None:
        self.profile = profile
        self.mappings = [each for each in profile.schema.mappings.values() if not each.shares]
        self.held: dict[tuple[str, int], int] = {}

    def show(self, plant: Plant) -> None:
        for each in self.mappings:
            value = plant.value(each.name, self.profile.kind, self.profile.schema.mappings)
            if value is None:
                continue
            for given in (value, round(value), None, 0):  # some take whole numbers alone
                try:
                    registers = each.encode(given)
                except ModbossError:
                    continue
                break
            self.held |= {
                (each.object_type, a): r for a, r in zip(each.addresses, registers, strict=True)
            }

    def read(self, schema: type[Schema]) -> dict[str, Any]:
        found = {}
        for name, each in schema.mappings.items():
            registers = [
                self.held.get((each.object_type, address), 0) for address in each.addresses
            ]
            try:
                value = each.decode(registers)
            except ModbossError:
                continue
            if value is not None and not each.ignore.reason(value):
                found[name] = value
        return found


def _flipped(order: str | None) -> str:
    return "big" if order == "little" else "little"


def _scaled(mapping: dict[str, Any], factor: float) -> None:
    mapping["scale"] = f"{float(mapping.get('scale', 1)) * factor:.9g}"


def _words(mapping: dict[str, Any]) -> None:
    if any(size in mapping.get("codec", "") for size in ("32", "64")):
        mapping["word_order"] = _flipped(mapping.get("word_order"))


def _bytes(mapping: dict[str, Any]) -> None:
    if "codec" in mapping:
        mapping["byte_order"] = "little"


def _next(mapping: dict[str, Any]) -> None:
    mapping["address"] += 1


def _times(units: str, factor: float) -> Callable[[dict[str, Any]], None]:
    def change(mapping: dict[str, Any]) -> None:
        if mapping.get("unit") in units.split() and "codec" in mapping:
            _scaled(mapping, factor)

    return change


MISTAKES: dict[str, tuple[Callable[[dict[str, Any]], None], str]] = {
    "words swapped": (_words, "swapped words"),
    "bytes swapped": (_bytes, "swapped bytes"),
    "address one too high": (_next, "an address one lower"),
    "all values times 10": (_times("W V A Hz 1 W.h Cel", 10), "a scale 10 times smaller"),
    "power times 1000": (_times("W", 1000), "a scale 1000 times smaller"),
    "energy times 10": (_times("W.h", 10), "a scale 10 times smaller"),
}


# How a device file without units may count: unit -> what its values are multiplied by.
UNSAID: dict[str, dict[str, float]] = {
    "W": {},
    "kW": {"W": 1e-3, "W.h": 1e-3, "1": 100},
    "kWh": {"W.h": 1e-3, "A": 1e3},
}


def mistaken(
    profile: Profile, mistake: str | None, folder: Path, unsaid: str | None = None
) -> type[Schema]:
    """Return the schema of a profile that was written down with a mistake, or without units."""
    found = yaml.safe_load(profile.path.read_text("utf-8"))
    for kind in ("holding_registers", "input_registers"):
        for mapping in found.get(kind, {}).values():
            if isinstance(mapping.get("unit"), int):
                mapping["unit"] = str(mapping["unit"])
            if mistake and "address" in mapping:
                MISTAKES[mistake][0](mapping)
            if (
                unsaid
                and (unit := mapping.pop("unit", None)) in UNSAID[unsaid]
                and "codec" in mapping
            ):
                _scaled(mapping, UNSAID[unsaid][unit])
    path = folder / f"{profile.name.replace('/', '-')}.yaml"
    path.write_text(yaml.safe_dump(found, sort_keys=False), "utf-8")
    return Schema.from_file(path)


def site_of(profile: Profile, site: str = "house") -> Site:
    """Return a place that a device with the profile can be at."""
    single = "voltage" in profile.schema.mappings or profile.name.endswith("-l1")
    return replace(SITES[site], phases=1) if single else SITES[site]
