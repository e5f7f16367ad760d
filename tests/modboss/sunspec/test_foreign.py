# SPDX-License-Identifier: Apache-2.0
"""All models that the SunSpec Alliance has published, as `pysunspec2` reads them and as we do."""

from __future__ import annotations

import math
import random
from pathlib import Path

import pytest
import sunspec2
from sunspec2.modbus.client import SunSpecModbusClientDeviceTCP

from heliograph.modboss import Device
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.sunspec.models import Group, Point, model, numbers
from heliograph.modboss.sunspec.models_json import compact
from heliograph.modboss.virtual import VirtualServer
from tests.support.sunspec import model_block, sunspec_device
from tests.support.timeouts import WAIT_TIMEOUT_S

MODELS = Path(sunspec2.__file__).parent / "models" / "json"


def value(point: Point, rng: random.Random, counted: set[str]) -> object:
    """Something that a point may hold; now and then nothing."""
    if point.name in counted:
        return 2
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


def filled(group: Group, rng: random.Random, counted: set[str]) -> dict[str, object]:
    found = {point.name: value(point, rng, counted) for point in group.points}
    for inner in group.groups:
        count = 1 if inner.repeats == 1 else 2
        found[inner.name] = [filled(inner, rng, counted) for _ in range(count)]
    return found


def counted(group: Group) -> set[str]:
    inner = {str(each.repeats) for each in group.groups}
    return inner.union(*(counted(each) for each in group.groups))


def flat(group: object, prefix: str) -> dict[str, object]:
    """What the other client has read, by our names."""
    found = {f"{prefix}.{name}": point for name, point in group.points.items()}
    for name, inner in group.groups.items():
        several = inner if isinstance(inner, list) else [inner]
        for number, each in enumerate(several, 1):
            once = model(group.model.model_id) and not isinstance(inner, list)
            found |= flat(each, f"{prefix}.{name}" + ("" if once else f".{number}"))
    return found


def test_the_models_are_those_of_the_alliance():
    shipped = Path(compact.__code__.co_filename).with_name("models.json")

    assert shipped.read_text("utf-8") == compact(MODELS)


@pytest.mark.thorough
@pytest.mark.parametrize("part", range(8))
def test_every_model_has_the_values_that_another_client_reads(part):
    rng = random.Random(part)
    chosen = [each for each in numbers() if each != 1][part::8]
    blocks = []
    for number in chosen:
        group = model(number).group
        blocks.append(model_block(number, **filled(group, rng, counted(group))))
    virtual = sunspec_device(model_block(1, Mn="Maker"), *blocks)
    with VirtualServer(virtual) as server:
        host, port = server.transport.address
        other = SunSpecModbusClientDeviceTCP(
            slave_id=1, ipaddr=host, ipport=port, timeout=WAIT_TIMEOUT_S
        )
        other.scan()
        other.close()
        with Device(SunSpec, server.transport) as ours:
            read = ours.read([str(number) for number in chosen])
            mappings = ours.schema.mappings

    assert not read.missing
    compared = 0
    for number in chosen:
        for name, point in flat(other.models[number][0], str(number)).items():
            if name not in read:
                continue
            codec = mappings[name].codec
            found, theirs = read[name], point.cvalue
            if codec is not None and found is not None:
                found = codec.to_number(found)
            if isinstance(theirs, float) and found is not None:
                assert math.isclose(found, theirs, rel_tol=1e-6, abs_tol=1e-9), name
            elif point.pdef["type"] not in {"eui48", "ipaddr", "ipv6addr"}:
                assert found == theirs, name
            compared += 1
    assert compared > 100
