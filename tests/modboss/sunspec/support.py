# SPDX-License-Identifier: Apache-2.0
"""Helpers for comparing our SunSpec client with `pysunspec2`."""

from __future__ import annotations

import random
from typing import Any

from heliograph.modboss.sunspec._models import Group, Point, model

_REPEAT_COUNT = 2


def random_values(group: Group, rng: random.Random) -> dict[str, object]:
    """Generate the values for `model_block`, with two instances of each repeating group."""
    return _random_group(group, rng, _count_point_names(group))


def flatten_points(group: Any, prefix: str) -> dict[str, Any]:
    """Return the points of a `pysunspec2` group and its subgroups, by heliograph's names."""
    points = {f"{prefix}.{name}": point for name, point in group.points.items()}
    for name, subgroup in group.groups.items():
        instances = subgroup if isinstance(subgroup, list) else [subgroup]
        is_single = model(group.model.model_id) and not isinstance(subgroup, list)
        for number, instance in enumerate(instances, 1):
            suffix = "" if is_single else f".{number}"
            points |= flatten_points(instance, f"{prefix}.{name}{suffix}")
    return points


def _count_point_names(group: Group) -> set[str]:
    """Return the names of the points that specify how often a subgroup repeats."""
    names = {str(subgroup.repeats) for subgroup in group.groups}
    return names.union(*(_count_point_names(subgroup) for subgroup in group.groups))


def _random_group(group: Group, rng: random.Random, count_points: set[str]) -> dict[str, object]:
    values = {point.name: _random_value(point, rng, count_points) for point in group.points}
    for subgroup in group.groups:
        count = 1 if subgroup.repeats == 1 else _REPEAT_COUNT
        values[subgroup.name] = [_random_group(subgroup, rng, count_points) for _ in range(count)]
    return values


def _random_value(point: Point, rng: random.Random, count_points: set[str]) -> object:
    """Return a valid value for a point, or sometimes None, which means "not implemented"."""
    if point.name in count_points:
        return _REPEAT_COUNT
    if point.type == "sunssf":
        return rng.randint(-3, 2)
    if rng.random() < 0.1 or point.type == "pad":
        return None
    if point.type == "string":
        return "abcdefghijklmnopqrstuvwxyz"[: rng.randint(1, 2 * point.size)]
    if point.type.startswith("float"):
        return float(rng.randint(-9999, 9999)) / 4
    if point.type.startswith("enum"):
        return rng.choice([*point.symbols.values(), 3])
    if point.type == "eui48":
        return rng.randrange(1, 1 << 48)
    return rng.randrange(1, 1 << min(14, 16 * point.size - 2))
