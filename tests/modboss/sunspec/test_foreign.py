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
from heliograph.modboss.sunspec.models import model, numbers
from heliograph.modboss.sunspec.models_json import compact
from heliograph.modboss.virtual import VirtualServer
from tests.modboss.sunspec.support import flatten_points, random_values
from tests.support.sunspec import model_block, sunspec_device
from tests.support.timeouts import WAIT_TIMEOUT_S

MODELS = Path(sunspec2.__file__).parent / "models" / "json"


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
        blocks.append(model_block(number, **random_values(group, rng)))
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
        for name, point in flatten_points(other.models[number][0], str(number)).items():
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
