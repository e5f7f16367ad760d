# SPDX-License-Identifier: Apache-2.0
"""Measures how well the plausibility checks work on each profile.

    python -m tests.tools.plausibility.evaluation table|week|broken [PROFILE...]

`table` prints how quickly each mistake is detected, `week` counts the false warnings in a week, and
`broken` counts the outcomes for broken sensors. With `--implicit-units W`, `kW` or `kWh`, the
profiles have no units and are scaled by `IMPLICIT_UNIT_FACTORS`.
"""

from __future__ import annotations

import argparse
import random
import tempfile
from collections import Counter
from collections.abc import Iterator
from itertools import product
from pathlib import Path

from heliograph._tools.plausibility import Plausibility, Watch
from heliograph.modboss import Schema
from heliograph.modboss.profiles import Profile, profiles
from tests.tools.plausibility.simulation import (
    DAY_S,
    IMPLICIT_UNIT_FACTORS,
    MISTAKES,
    SITES,
    SimulatedPlant,
    SimulatedRegisters,
    schema_with_mistake,
    site_for_profile,
)

START_HOURS = (9, 13, 19)
"""The hours of the day at which a simulated gateway starts."""


def suggested_changes(
    profile: Profile, schema: type[Schema], hour: int, duration_s: int, interval_s: int
) -> set[str]:
    """Return the first changes that a gateway suggests. A warning without one yields ""."""
    watch, registers = Watch(schema.mappings), SimulatedRegisters(profile)
    plant = SimulatedPlant(
        site_for_profile(profile, "a large house"), seed=hour, time_s=hour * 3600 - 600
    )
    plant.advance(600)  # lets some loads switch on
    end_s = plant.time_s + duration_s
    while plant.time_s < end_s and not any(doubt.change for doubt in watch.doubts.values()):
        registers.update_from(plant)
        watch.take(registers.read(schema), plant.time_s)
        plant.advance(interval_s)
    return {doubt.change for doubt in watch.doubts.values()}


def corrects_mistake(changes: set[str], mistake: str) -> bool:
    """Return whether a change is suggested, and every suggestion corrects the mistake."""
    correction = MISTAKES[mistake].correction
    return any(changes) and all(correction in change.split(" or ") for change in changes if change)


def describe_detection(
    profile: Profile, mistake: str, directory: Path, implicit_units: str | None = None
) -> str:
    """Describe how quickly the correction of a mistake is suggested."""
    schema = schema_with_mistake(profile, mistake, directory, implicit_units)
    minutes = [suggested_changes(profile, schema, hour, 60, 10) for hour in START_HOURS]
    if all(corrects_mistake(changes, mistake) for changes in minutes):
        return "minute"
    day = suggested_changes(profile, schema, 0, DAY_S, 60)
    if any(any(changes) and not corrects_mistake(changes, mistake) for changes in (*minutes, day)):
        return "wrong change"
    return "day" if corrects_mistake(day, mistake) else "no change" if day else "no"


def supported_sites(profile: Profile) -> list[str]:
    """Return the sites whose powers the registers of a profile can hold."""
    large = profile.kind == "meter" and not profile.name.startswith("victron/")
    return [name for name, site in SITES.items() if large or site.load <= 3]


def simulate_week(
    profile: Profile, schema: type[Schema], site: str, interval_s: int
) -> tuple[int, list[str]]:
    """Return the number of readings in a week, and all warnings about them."""
    rules, watch = Plausibility(schema.mappings), Watch(schema.mappings)
    plant, registers = SimulatedPlant(site_for_profile(profile, site)), SimulatedRegisters(profile)
    readings, warnings = 0, []
    while plant.time_s < 7 * DAY_S:
        registers.update_from(plant)
        values = registers.read(schema)
        warnings += [*rules.doubts(values), *watch.take(values, plant.time_s)]
        readings += 1
        plant.advance(interval_s)
    return readings, [f"{site}: {warning}" for warning in warnings]


def simulate_sensor_failures(profile: Profile, hour: int) -> Iterator[tuple[str, str]]:
    """Break each sensor of a correct profile in each way, and yield the way and the outcome."""
    plant = SimulatedPlant(
        site_for_profile(profile, "a large house"), seed=hour, time_s=hour * 3600 - 600
    )
    registers, readings = SimulatedRegisters(profile), []
    plant.advance(600)
    for _ in range(12):
        registers.update_from(plant)
        readings.append(dict(registers.contents))
        plant.advance(10)
    known = Plausibility(profile.schema.mappings).numbers(registers.read(profile.schema))
    sensors = [
        mapping for mapping in registers.mappings if mapping.name in known and mapping.address_count
    ]
    for sensor, failure_mode, first in product(
        sensors, ("at an end", "at any number", "noisy"), (0, 3)
    ):
        rng = random.Random(f"{profile.name} {sensor.name} {hour}")
        addresses = [(sensor.object_type, address) for address in sensor.addresses]
        high, low = rng.choice([(0x7FFF, 0xFFFF), (0x8000, 0), (0xFFFF, 0xFFFF)])
        broken = {key: low if n else high for n, key in enumerate(addresses)}
        watch = Watch(profile.schema.mappings)
        for number, contents in enumerate(readings):
            if failure_mode == "noisy" or (failure_mode == "at any number" and not number):
                broken = {key: rng.randrange(1 << 16) for key in addresses}
            registers.contents = contents | broken if number >= first else contents
            watch.take(registers.read(profile.schema), 10.0 * number)
        outcome = (
            "doubted" if sensor.name in watch.doubts else "another" if watch.doubts else "quiet"
        )
        changed = any(doubt.change for doubt in watch.doubts.values())
        yield (
            f"{failure_mode}, {'later' if first else 'from the start'}",
            "change" if changed else outcome,
        )


def main(report: str, names: list[str], implicit_units: str | None) -> None:
    """Print one of the reports, for the named profiles or for all."""
    if report == "broken":
        chosen = [profile for profile in profiles() if not names or profile.name in names]
        counts = Counter(
            case
            for profile, hour in product(chosen, START_HOURS)
            for case in simulate_sensor_failures(profile, hour)
        )
        for (failure_mode, outcome), count in sorted(counts.items()):
            print(f"{failure_mode}: {outcome}: {count}")
        return
    with tempfile.TemporaryDirectory() as directory:
        for profile in profiles():
            if names and profile.name not in names:
                continue
            if report == "table":
                cells = [
                    describe_detection(profile, mistake, Path(directory), implicit_units)
                    for mistake in MISTAKES
                ]
                print(f"| `{profile.name}` | {' | '.join(cells)} |", flush=True)
            else:
                steps = {
                    site: 120 if site == "a failed phase" else 1800
                    for site in supported_sites(profile)
                }
                schema = schema_with_mistake(profile, None, Path(directory), implicit_units)
                weeks = [
                    simulate_week(profile, schema, site, interval_s)
                    for site, interval_s in steps.items()
                ]
                warnings = [text for _, texts in weeks for text in texts]
                readings = sum(count for count, _ in weeks)
                print(
                    f"{profile.name}: {readings} readings, {len(warnings)} doubts",
                    *warnings[:3],
                    flush=True,
                )


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("report", choices=["table", "week", "broken"])
    parser.add_argument("names", nargs="*")
    parser.add_argument("--implicit-units", choices=[*IMPLICIT_UNIT_FACTORS])
    main(**vars(parser.parse_args()))
