# SPDX-License-Identifier: Apache-2.0
"""Which mistakes are noticed in each profile, and whether a right one is doubted in a week.

`python -m tests.modboss.plausibility.measure table` prints how soon each mistake is detected,
and `... week` prints the number of readings and warnings for each profile.
`... broken` says what a gateway makes of a broken sensor.
With `--unsaid W`, `kW` or `kWh`, the profiles have no units, and count as `plant.UNSAID` says.
"""

from __future__ import annotations

import argparse
import random
import tempfile
from collections import Counter
from collections.abc import Iterator
from itertools import product
from pathlib import Path

from heliograph.modboss import Schema
from heliograph.modboss.plausibility import Plausibility, Watch
from heliograph.modboss.profiles import Profile, profiles
from tests.modboss.plausibility.plant import (
    DAY,
    MISTAKES,
    SITES,
    UNSAID,
    Plant,
    Registers,
    mistaken,
    site_of,
)

HOURS = (9, 13, 19)
"""When a gateway starts, for a minute each."""


def named(profile: Profile, schema: type[Schema], hour: int, seconds: int, every: int) -> set[str]:
    """Return the changes that a gateway names first; an empty text is a doubt without a change."""
    watch, registers = Watch(schema.mappings), Registers(profile)
    plant = Plant(site_of(profile, "a large house"), seed=hour, at=hour * 3600 - 600)
    plant.pass_time(600)  # loads go on
    until = plant.at + seconds
    while plant.at < until and not any(each.change for each in watch.doubts.values()):
        registers.show(plant)
        watch.take(registers.read(schema), plant.at)
        plant.pass_time(every)
    return {each.change for each in watch.doubts.values()}


def is_right(changes: set[str], mistake: str) -> bool:
    """Say whether a change is named, and none that would leave the mistake."""
    right = MISTAKES[mistake][1]
    return any(changes) and all(right in each.split(" or ") for each in changes if each)


def cell(profile: Profile, mistake: str, folder: Path, unsaid: str | None = None) -> str:
    """Say how soon a mistake is named with its correction."""
    schema = mistaken(profile, mistake, folder, unsaid)
    minutes = [named(profile, schema, hour, 60, 10) for hour in HOURS]
    if all(is_right(each, mistake) for each in minutes):
        return "minute"
    day = named(profile, schema, 0, DAY, 60)
    if any(any(each) and not is_right(each, mistake) for each in (*minutes, day)):
        return "wrong change"
    return "day" if is_right(day, mistake) else "no change" if day else "no"


def sites(profile: Profile) -> list[str]:
    """Return the sites whose powers the registers of a profile can hold."""
    large = profile.kind == "meter" and not profile.name.startswith("victron/")
    return [name for name, site in SITES.items() if large or site.load <= 3]


def week(profile: Profile, schema: type[Schema], site: str, every: int) -> tuple[int, list[str]]:
    """Count the readings of a week, and return the doubts about any one and about all of them."""
    rules, watch = Plausibility(schema.mappings), Watch(schema.mappings)
    plant, registers = Plant(site_of(profile, site)), Registers(profile)
    readings, found = 0, []
    while plant.at < 7 * DAY:
        registers.show(plant)
        values = registers.read(schema)
        found += [*rules.doubts(values), *watch.take(values, plant.at)]
        readings += 1
        plant.pass_time(every)
    return readings, [f"{site}: {each}" for each in found]


def breakdowns(profile: Profile, hour: int) -> Iterator[tuple[str, str]]:
    """Break each sensor of a right profile in each way; give the way, and what a gateway says."""
    plant = Plant(site_of(profile, "a large house"), seed=hour, at=hour * 3600 - 600)
    registers, readings = Registers(profile), []
    plant.pass_time(600)
    for _ in range(12):
        registers.show(plant)
        readings.append(dict(registers.held))
        plant.pass_time(10)
    known = Plausibility(profile.schema.mappings).numbers(registers.read(profile.schema))
    sensors = [each for each in registers.mappings if each.name in known and each.address_count]
    for sensor, way, first in product(sensors, ("at an end", "at any number", "noisy"), (0, 3)):
        chance = random.Random(f"{profile.name} {sensor.name} {hour}")
        places = [(sensor.object_type, address) for address in sensor.addresses]
        high, low = chance.choice([(0x7FFF, 0xFFFF), (0x8000, 0), (0xFFFF, 0xFFFF)])
        shown = {place: low if n else high for n, place in enumerate(places)}
        watch = Watch(profile.schema.mappings)
        for number, held in enumerate(readings):
            if way == "noisy" or (way == "at any number" and not number):
                shown = {place: chance.randrange(1 << 16) for place in places}
            registers.held = held | shown if number >= first else held
            watch.take(registers.read(profile.schema), 10.0 * number)
        said = "doubted" if sensor.name in watch.doubts else "another" if watch.doubts else "quiet"
        changed = any(each.change for each in watch.doubts.values())
        yield f"{way}, {'later' if first else 'from the start'}", "change" if changed else said


def main(what: str, names: list[str], unsaid: str | None) -> None:
    if what == "broken":
        chosen = [each for each in profiles() if not names or each.name in names]
        counts = Counter(case for each in product(chosen, HOURS) for case in breakdowns(*each))
        for (way, said), count in sorted(counts.items()):
            print(f"{way}: {said}: {count}")
        return
    with tempfile.TemporaryDirectory() as folder:
        for each in profiles():
            if names and each.name not in names:
                continue
            if what == "table":
                cells = [cell(each, mistake, Path(folder), unsaid) for mistake in MISTAKES]
                print(f"| `{each.name}` | {' | '.join(cells)} |", flush=True)
            else:
                steps = {site: 120 if site == "a failed phase" else 1800 for site in sites(each)}
                schema = mistaken(each, None, Path(folder), unsaid)
                weeks = [week(each, schema, site, every) for site, every in steps.items()]
                found = [text for _, texts in weeks for text in texts]
                readings = sum(count for count, _ in weeks)
                print(
                    f"{each.name}: {readings} readings, {len(found)} doubts", *found[:3], flush=True
                )


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("what", choices=["table", "week", "broken"])
    parser.add_argument("names", nargs="*")
    parser.add_argument("--unsaid", choices=[*UNSAID])
    main(**vars(parser.parse_args()))
