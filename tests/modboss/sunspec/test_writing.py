# SPDX-License-Identifier: Apache-2.0
"""Writing SunSpec points by name, checked by reading them back with `pysunspec2`."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from typing import Any

import pytest
from sunspec2.modbus.client import SunSpecModbusClientDeviceTCP

from heliograph.modboss import (
    AsyncDevice,
    Device,
    DeviceError,
    EncodeError,
    NotWritableError,
    OptionError,
    UnknownNamesError,
)
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.sunspec._models import Point, model, numbers
from heliograph.modboss.virtual import VirtualServer
from tests.modboss.sunspec.support import flatten_points, random_values
from tests.support.sunspec import model_block, model_chain, sunspec_device
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time

CONTROLS = model_block(123, WMaxLimPct=1000, WMaxLimPct_SF=-1, WMaxLim_Ena=0)


@pytest.fixture
def server() -> Iterator[VirtualServer]:
    """An inverter whose power can be limited."""
    with VirtualServer(
        sunspec_device(model_block(1, Mn="Maker"), model_block(103, W=5), CONTROLS)
    ) as running:
        yield running


def scan_with_pysunspec2(server: VirtualServer) -> SunSpecModbusClientDeviceTCP:
    """Return a `pysunspec2` client that has read all models."""
    host, port = server.transport.address
    reference = SunSpecModbusClientDeviceTCP(
        slave_id=1, ipaddr=host, ipport=port, timeout=WAIT_TIMEOUT_S
    )
    reference.scan()
    reference.close()
    return reference


def test_power_limit_is_written_with_its_scale_factor(server: VirtualServer) -> None:
    with Device(SunSpec, server.transport) as inverter:
        inverter.write({"123.WMaxLimPct": 62.5, "123.WMaxLim_Ena": "ENABLED"}, verify=True)

    controls = scan_with_pysunspec2(server).models[123][0]
    assert controls.WMaxLimPct.cvalue == 62.5
    assert controls.WMaxLim_Ena.value == 1


@real_time
async def test_write_uses_the_current_scale_factor(server: VirtualServer) -> None:
    async with AsyncDevice(SunSpec, server.transport) as inverter:
        await inverter.write({"123.WMaxLimPct": 50})
        factor = inverter._reader.layout.places["123.WMaxLimPct"].factor
        assert server.devices[0].raw("holding_register", factor) == [0xFFFF]
        server.devices[0].set_raw("holding_register", factor, 0xFFFE)
        await inverter.write([("123.WMaxLimPct", 50)])

    assert scan_with_pysunspec2(server).models[123][0].WMaxLimPct.cvalue == 50


@pytest.mark.parametrize("register", [0x8000, 77], ids=["unimplemented", "invalid"])
def test_write_requires_the_scale_factor(server: VirtualServer, register: int) -> None:
    with Device(SunSpec, server.transport) as inverter:
        inverter.read("123.WMaxLimPct")
        factor = inverter._reader.layout.places["123.WMaxLimPct"].factor
        server.devices[0].set_raw("holding_register", factor, register)
        with pytest.raises(DeviceError, match=r"scale factor for 123\.WMaxLimPct"):
            inverter.write({"123.WMaxLimPct": 50})

    assert not server.devices[0].written


def test_moved_models_are_rediscovered_before_a_write(server: VirtualServer) -> None:
    with Device(SunSpec, server.transport) as inverter:
        inverter.read("123.WMaxLimPct")
        old = inverter.schema.mappings["123.WMaxLimPct"].starting_address
        moved = model_chain(model_block(1, 65, Mn="Maker"), model_block(103, W=5), CONTROLS)
        server.devices[0].set_raw("holding_register", 40000, moved)
        inverter.write({"123.WMaxLimPct": 10})

    assert server.devices[0].raw("holding_register", old - 1) == [100]


def test_unwritable_point_is_rejected_before_any_write(server: VirtualServer) -> None:
    with Device(SunSpec, server.transport) as inverter:
        with pytest.raises(NotWritableError, match=r"103\.W"):
            inverter.write({"123.WMaxLimPct": 50, "103.W": 5})
        with pytest.raises(NotWritableError, match="active_power"):
            inverter.write({"active_power": 5})
        with pytest.raises(UnknownNamesError, match="the models 1, 103, 123"):
            inverter.write({"124.WChaMax": 5})
        with pytest.raises(EncodeError, match="WMaxLimPct"):
            inverter.write({"123.WMaxLimPct": 7000})
        with pytest.raises(EncodeError, match="ENABLED"):
            inverter.write({"123.WMaxLim_Ena": "PERHAPS"})
        with pytest.raises(OptionError, match="use write"):
            inverter.change_bits("123.WMaxLim_Ena", set_bits=1)

    assert scan_with_pysunspec2(server).models[123][0].WMaxLimPct.cvalue == 100


def new_value(point: Point, current: Any, rng: random.Random) -> Any:
    """Return a new value that is valid for a point, whatever its scale factor."""
    match point.type.rstrip("0123468"):
        case "string":
            return "zyxwvutsrqponmlkjihgfedcba"[: rng.randint(1, 2 * point.size)]
        case "enum":
            return rng.choice([*point.symbols, 77])
        case "bitfield":
            return {*rng.sample([*point.symbols], min(2, len(point.symbols)))}
        case "ipaddr":
            return f"10.0.0.{rng.randint(1, 9)}"
        case _:
            return 2 * (current or 0)


@pytest.mark.parametrize("shard", range(4))
@pytest.mark.thorough
def test_written_points_read_back_in_pysunspec2(shard: int) -> None:
    rng = random.Random(shard)
    model_ids = [number for number in numbers() if number != 1][shard::4]
    blocks = []
    for number in model_ids:
        group = model(number).group
        blocks.append(model_block(number, **random_values(group, rng)))
    with VirtualServer(sunspec_device(model_block(1, Mn="Maker"), *blocks)) as server:
        with Device(SunSpec, server.transport) as device:
            current = device.read([str(number) for number in model_ids])
            layout = device._reader.layout
            places = {
                name: layout.places[name].point
                for name in current
                if layout.places[name].point.writable
            }
            written = {name: new_value(point, current[name], rng) for name, point in places.items()}
            device.write(written, verify=True)
        reference = scan_with_pysunspec2(server)

    compared = 0
    for number in model_ids:
        for name, point in flatten_points(reference.models[number][0], str(number)).items():
            if name not in written:
                continue
            actual = point.cvalue
            expected = written[name]
            symbols = places[name].symbols
            if isinstance(expected, set):
                expected = sum(1 << symbols[flag] for flag in expected)
            if isinstance(actual, float):
                assert math.isclose(expected, actual, rel_tol=1e-6), name
            elif point.pdef["type"] != "ipaddr":
                assert symbols.get(expected, expected) == actual, name
            compared += 1
    assert compared > 100


def test_first_record_has_a_discovered_point(server: VirtualServer) -> None:
    with Device(SunSpec, server.transport) as inverter:
        assert inverter.record(["123.WMaxLimPct"]) == inverter.record(["123.WMaxLimPct"])
