# SPDX-License-Identifier: Apache-2.0
"""Quirks of real SunSpec devices, reproduced on virtual devices."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from heliograph.modboss import (
    AsyncDevice,
    Device,
    DeviceError,
    Link,
    Polling,
    ReplyTimeoutError,
    Tcp,
)
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.sunspec import NotSunSpecError, SunSpec
from heliograph.modboss.virtual import (
    Close,
    Refuse,
    Reset,
    Silence,
    VirtualDevice,
    VirtualServer,
    WrongCount,
)
from tests.support.sunspec import COMMON_MODEL, model_block, model_chain, sunspec_device
from tests.support.virtual_time import virtual_time

INVERTER = {"W": 1500, "W_SF": 0, "A": 65, "A_SF": -1, "Hz": 5001, "Hz_SF": -2, "St": 4}
DATA = Path(__file__).parents[2] / "data" / "devices"


async def read(virtual: VirtualDevice, names="all"):
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, virtual.unit) as device,
    ):
        return await device.read(names)


@pytest.mark.parametrize("base", [0, 40000, 50000, 40001])
@virtual_time
async def test_marker_is_found_at_any_supported_base_address(base):
    values = await read(
        sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), base=base)
    )

    assert values["active_power"] == 1500
    assert values["frequency"] == 50.01
    assert values["manufacturer"] == "Maker"


@virtual_time
async def test_values_are_timestamped_per_request():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL),
        model_block(103, **INVERTER),
        model_block(701, W=1500, W_SF=0),
    )
    values = await read(virtual)

    assert values.times["manufacturer"] < max(values.times.values())
    assert values.times.keys() == values.keys()


@pytest.mark.parametrize("length", [65, 66, 15])
@virtual_time
async def test_common_model_may_have_any_length(length):
    values = await read(
        sunspec_device(model_block(1, length, **COMMON_MODEL), model_block(103, **INVERTER))
    )

    assert values["active_power"] == 1500
    assert values["manufacturer"] == "Maker"
    assert values.get("model") == ("Model" if length > 15 else None)


@virtual_time
async def test_models_moved_by_a_firmware_update_are_rediscovered():
    virtual = sunspec_device(model_block(1, 65, **COMMON_MODEL), model_block(103, **INVERTER))
    moved = model_chain(
        model_block(1, 66, **COMMON_MODEL), model_block(103, **{**INVERTER, "W": 1600})
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        assert await device.read("active_power") == 1500
        virtual.set_raw("holding_register", 40000, moved[:-2])
        before = await device.read("active_power")
        server.drop_connections()
        after = await device.read("active_power")

    assert (before, after) == (1600, 1600)


@virtual_time
async def test_new_models_are_discovered_after_a_reconnect():
    end_with_padding = [0xFFFF, *[0] * 120]
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), end=end_with_padding
    )
    more = model_chain(
        model_block(1, **COMMON_MODEL),
        model_block(103, **INVERTER),
        model_block(203, W=-20, W_SF=0),
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        assert "grid_active_power" not in await device.read()
        virtual.set_raw("holding_register", 40000, more)
        await device.link.disconnect()

        assert (await device.read())["grid_active_power"] == -20


@pytest.mark.parametrize("end", [[0xFFFF, 0], [0xFFFF], [0, 0], []])
@virtual_time
async def test_chain_may_end_with_zeros_or_an_exception_response(end):
    async with (
        VirtualServer(sunspec_device(model_block(103, **INVERTER), end=end)) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        assert await device.read("active_power") == 1500

    assert list(device.notes) == ([] if end else ["end"])


@virtual_time
async def test_model_shorter_than_its_points_is_skipped():
    values = await read(
        sunspec_device(model_block(803, 6), model_block(103, **INVERTER), model_block(64999, 8))
    )

    assert values["active_power"] == 1500
    assert not any(name.startswith("803") for name in values)
    assert values.missing.keys() == {"803"}


@virtual_time
async def test_points_of_unreadable_models_report_the_reason():
    virtual = sunspec_device(
        model_block(803, 6), model_block(103, **INVERTER), model_block(64999, 8)
    )
    values = await read(virtual, ["active_power", "803.NStr", "64999.X"])

    assert dict(values) == {"active_power": 1500}
    assert "its points need 26" in str(values.missing["803.NStr"])
    assert "not among those" in str(values.missing["64999.X"])


DC = {"NPrt": 1, "DCW": 900, "DCW_SF": 0, "Prt": [{"DCW": 900}]}


@pytest.mark.medium
@pytest.mark.parametrize(
    "fault",
    [Refuse(2), WrongCount(1), Refuse(1), Refuse(4), Refuse(11), Silence(), Close(), Reset()],
)
@virtual_time
async def test_failing_model_does_not_hide_the_others(fault):
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(701, W=1500, W_SF=0), model_block(714, **DC)
    )
    model_address = 40000 + 2 + 68 + 155
    virtual.inject(fault, addresses=range(model_address + 4, model_address + 45))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        values = await device.read()
        await device.read()  # a closed connection triggers another discovery
        virtual.clear_log()
        repeated = await device.read()

    assert values["active_power"] == repeated["active_power"] == 1500
    assert any(name.startswith("714") for name in values.missing)
    assert values.missing.keys() == repeated.missing.keys()
    assert len(virtual.requests) == 2


@pytest.mark.medium
@virtual_time
async def test_failing_model_is_retried_after_a_minute():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), model_block(203, W=5, W_SF=0)
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        await device.read()
        with virtual.inject(Refuse(4), addresses=range(40072, 40120), times=1):
            assert await device.read("active_power") == 1500  # the request is retried
        with virtual.inject(Refuse(4), addresses=range(40072, 40120)):
            assert "active_power" not in await device.read(["active_power", "grid_active_power"])
        await asyncio.sleep(61)
        assert await device.read("active_power") == 1500


@pytest.mark.medium
@pytest.mark.parametrize("fault", [Refuse(4), Close(), Silence()])
@virtual_time
async def test_chain_may_end_with_a_failure_disconnect_or_timeout(fault):
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), end=[])
    virtual.inject(fault, addresses=range(40002 + 68 + 52, 65536))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        assert await device.read("active_power") == 1500


@virtual_time
async def test_model_is_read_without_its_header_if_the_device_requires_it():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(701, W=1500, W_SF=0), model_block(714, **DC)
    )
    model_address = 40000 + 2 + 68 + 155
    virtual.inject(Refuse(2), addresses=model_address, count=range(3, 126))
    values = await read(virtual)

    assert values["714.DCW"] == 900
    assert values["714.Prt.1.DCW"] == 900
    assert values["active_power"] == 1500


@virtual_time
async def test_value_and_scale_factor_come_from_one_request():
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER))
    virtual.clear_log()
    power, factor = 40000 + 2 + 68 + 14, 40000 + 2 + 68 + 15

    def change(request):  # as an inverter does while its power rises and falls
        number, exponent = ((1500, 0), (15, 2))[request.number % 2]
        virtual.set_raw("holding_register", power, number)
        virtual.set_raw("holding_register", factor, exponent)

    virtual.on_request = change
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        assert {await device.read("active_power") for _ in range(20)} == {1500}


@virtual_time
async def test_distant_scale_factor_is_rechecked():
    modules = [{"DCW": 100 + number} for number in range(8)]
    virtual = sunspec_device(model_block(160, DCW_SF=0, N=8, module=modules))
    changes = []

    def change(request):
        if request.address == 40002 and request.count > 100 and not changes:
            changes.append(request)  # the next request has values that are ten times as large
            return
        if len(changes) == 1:
            changes.append(request)
            virtual.set_raw("holding_register", 40002 + 4, 1)

    virtual.on_request = change
    values = await read(virtual)

    assert values["160.module.1.DCW"] == 1000
    assert values["160.module.8.DCW"] == 1070


@pytest.mark.parametrize(
    ("counter", "value"),
    [
        (0x80000000, None),
        (0xFFFFFFFF, None),
        (0, None),  # the specification's sentinel
        (3_000_000_000, 3_000_000_000),
        (4_200_000_000, 4_200_000_000),
    ],
)
@virtual_time
async def test_counters_use_their_full_range_except_for_sentinels(counter, value):
    values = await read(
        sunspec_device(
            model_block(1, **COMMON_MODEL),
            model_block(103, WH=counter, WH_SF=0),
            model_block(203, TotWhExp=counter, TotWh_SF=0),
        )
    )

    assert (values["energy_produced"], values["grid_energy_export"]) == (value, value)


@virtual_time
async def test_kostal_meter_counts_exported_energy_down_from_zero():
    common = model_block(1, **{**COMMON_MODEL, "Mn": "KOSTAL"})
    meter = model_block(203, TotWhExp=-5000, TotWhImp=4_200_000_000, TotWh_SF=0)
    values = await read(sunspec_device(common, meter))

    assert (values["energy_export"], values["energy_import"]) == (5000, 4_200_000_000)


@pytest.mark.parametrize(
    ("model", "points"),
    [
        (113, {"WH": 0.0}),
        (113, {"WH": -3.4028234663852886e38}),
        (113, {"WH": float("inf")}),
        (701, {"TotWhInj": 0, "TotWh_SF": 0}),
        (103, {"WH": 5000, "WH_SF": None}),
    ],
)
@virtual_time
async def test_invalid_energy_is_none_for_every_point_type(model, points):
    values = await read(
        sunspec_device(model_block(1, **COMMON_MODEL), model_block(model, **points))
    )

    assert values["energy_produced"] is None


@pytest.mark.parametrize("filler", [[0x8000], [0xFFFF], [0x8000, 0xFFFF]])
@virtual_time
async def test_models_filled_with_sentinels_at_startup_read_as_none(filler):
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), model_block(203, W=5, W_SF=0)
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        working = await device.read()
        for address, length in ((40072, 50), (40124, 105)):
            virtual.set_raw("holding_register", address, [*filler * length][:length])
        starting = await device.read()

    assert working["state"] == "MPPT"
    assert not starting.missing
    assert {name for name, value in starting.items() if value is not None} == {
        "manufacturer",
        "model",
        "firmware",
        "serial_number",
    }


@virtual_time
async def test_bit_field_with_its_highest_bit_set_is_none():
    values = await read(sunspec_device(model_block(103, Evt1=0x80000002)), ["103.Evt1"])

    assert values == {"103.Evt1": None}


@virtual_time
async def test_identity_reported_during_startup_is_not_cached():
    virtual = sunspec_device(
        model_block(1, **{**COMMON_MODEL, "Mn": "SolarEdge"}), model_block(203, W=-300, W_SF=0)
    )
    name = virtual.raw("holding_register", 40004, 16)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        virtual.set_raw("holding_register", 40004, [0x8000] * 16)
        with pytest.raises(DeviceError, match="is starting"):
            await device.read()
        virtual.set_raw("holding_register", 40004, name)

        # The sign is only inverted if the vendor is known.
        assert await device.read("active_power") == 300


@virtual_time
async def test_repeat_count_missing_at_startup_is_retried_after_a_minute():
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(714, **DC))
    count = 40002 + 68 + 4
    assert virtual.raw("holding_register", count) == [DC["NPrt"]]
    virtual.set_raw("holding_register", count, 0x8000)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        assert "714" in (await device.read()).missing
        virtual.set_raw("holding_register", count, DC["NPrt"])
        await asyncio.sleep(61)

        assert (await device.read())["714.DCW"] == 900


@pytest.mark.parametrize(
    ("raw_bytes", "text"),
    [(b"\xff" * 32, None), (b"Maker\xff\xff\xff", "Maker"), (b" " * 32, None)],
)
@virtual_time
async def test_string_padding_is_stripped(raw_bytes, text):
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER))
    words = [
        int.from_bytes(raw_bytes[address : address + 2], "big")
        for address in range(0, len(raw_bytes), 2)
    ]
    virtual.set_raw("holding_register", 40004, words)

    assert await read(virtual, "manufacturer") == text


@pytest.mark.parametrize(("number", "factor"), [(9850, -2), (985, -3), (-985, -3)])
@virtual_time
async def test_power_factor_in_percent_is_normalized(number, factor):
    values = await read(sunspec_device(model_block(103, PF=number, PF_SF=factor)))

    assert abs(values["power_factor"]) == 0.985


@pytest.mark.medium
@virtual_time
async def test_repeated_models_have_distinct_names():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL),
        model_block(103, **INVERTER),
        model_block(1, **{**COMMON_MODEL, "Md": "Meter 1"}),
        model_block(203, W=-100, W_SF=0),
        model_block(1, **{**COMMON_MODEL, "Md": "Meter 2"}),
        model_block(203, W=50, W_SF=0),
    )
    values = await read(virtual)

    assert values["active_power"] == 1500
    assert values["grid_active_power"] == -100
    assert values["meter_2_active_power"] == 50
    assert values["1#3.Md"] == "Meter 2"
    assert dict(await read(virtual, ["203.W", "203#2.W"])) == {"203.W": -100, "203#2.W": 50}
    assert await read(virtual, "203#2.W") == 50
    assert (await read(virtual, "203#2"))["203#2.W"] == 50


@pytest.mark.parametrize("integers", [True, False])
@virtual_time
async def test_standard_name_uses_the_populated_integer_or_float_model(integers):
    integer_model = model_block(103, **INVERTER) if integers else model_block(103)
    values = await read(
        sunspec_device(
            integer_model, model_block(113, W=1500.0) if not integers else model_block(113)
        )
    )

    assert values["active_power"] == 1500
    assert not any(name.endswith(".W") for name in values)


@pytest.mark.parametrize(("vendor", "power"), [("SolarEdge", 300), ("Fronius", -300)])
@virtual_time
async def test_grid_import_is_positive_for_either_sign_convention(vendor, power):
    common = model_block(1, **{**COMMON_MODEL, "Mn": vendor})
    values = await read(sunspec_device(common, model_block(203, W=-300, W_SF=0)))

    assert values["active_power"] == power


@virtual_time
async def test_missing_marker_suggests_another_unit_id():
    with pytest.raises(NotSunSpecError, match="another unit ID"):
        await read(VirtualDevice(raw={"holding_register": {0: [1, 2, 3]}}))


@virtual_time
async def test_unresponsive_device_raises_a_timeout():
    virtual = sunspec_device(model_block(103, **INVERTER))
    virtual.inject(Silence())
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        with pytest.raises(ReplyTimeoutError):
            await device.read()


@virtual_time
async def test_out_of_range_scale_factor_makes_the_value_missing():
    values = await read(
        sunspec_device(model_block(103, **{**INVERTER, "W_SF": 77})), ["active_power", "current"]
    )

    assert dict(values) == {"current": 6.5}
    assert "scale factor is 77" in str(values.missing["active_power"])


@pytest.mark.medium
@virtual_time
async def test_inverter_with_a_meter_takes_two_requests_per_read():
    virtual = Snapshot.load(DATA / "sunspec-solaredge.json").virtual()
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        await device.read()
        virtual.clear_log()
        await device.read()

    assert len(virtual.requests) == 2
    assert not any(request.values for request in virtual.requests)


@virtual_time
async def test_solaredge_dump_decodes_to_the_reference_values():
    expected = json.loads((DATA / "sunspec-solaredge.expected.json").read_text("utf-8"))
    virtual = Snapshot.load(DATA / "sunspec-solaredge.json").virtual()
    values = await read(virtual, list(expected["expected"]))

    assert dict(values) == expected["expected"]


def test_synchronous_device_reads_values():
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER))
    with VirtualServer(virtual) as server, Device(SunSpec, server.transport) as device:
        assert device.read("active_power") == 1500
        assert device.read()["state"] == "MPPT"
        assert device.schema.mappings["active_power"].unit == "W"


@virtual_time
async def test_poll_group_follows_the_discovered_names():
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER))
    async with VirtualServer(virtual) as server, Link(server.transport) as link:
        polling = Polling()
        group = polling.add(AsyncDevice(SunSpec, link), every=0.02)
        async with polling:
            async for update in polling.updates():
                assert update.failure is None
                break

    assert update.values["active_power"] == 1500
    assert "active_power" in group.names
    assert "grid_active_power" not in group.names


def test_static_schema_includes_repeated_groups_and_models():
    for name in (
        "meter_2_active_power",
        "203#2.W",
        "160.module.2.DCW",
        "714.Prt.1.DCW",
        "103.Evt1",
    ):
        assert name in SunSpec.mappings, name


def test_default_timeout_is_five_seconds():
    with Device(SunSpec, Tcp("127.0.0.1", 1)) as device:
        assert device.unit.timeout == 5


def test_flags_and_states_convert_back_to_numbers():
    codec = SunSpec.mappings["103.Evt1"].codec

    assert codec.to_number(frozenset({"GROUND_FAULT", "bit31"})) == 1 + (1 << 31)
    assert codec.to_number(frozenset()) == 0
    assert SunSpec.mappings["103.St"].codec.to_number("MPPT") == 4


@pytest.mark.medium
@pytest.mark.parametrize(("max_count", "requests"), [(100, 8), (60, 11)])
@virtual_time
async def test_request_size_adapts_to_the_device_limit(max_count, requests):
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL),
        model_block(103, **INVERTER),
        model_block(701, W=1, W_SF=0),
        model_block(203, W=-5, W_SF=0),
    )
    virtual.inject(Refuse(3), count=range(max_count + 1, 126))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        values = await device.read()
        virtual.clear_log()
        repeated = await device.read()

    assert values == repeated
    assert values["active_power"] == 1500
    assert values["grid_active_power"] == -5
    assert not values.missing
    assert len(virtual.requests) <= requests


@pytest.mark.medium
@pytest.mark.parametrize("fault", [Silence(), Close()])
@virtual_time
async def test_marker_is_found_if_another_base_address_does_not_respond(fault):
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), base=0)
    virtual.inject(fault, addresses=range(30000, 65536))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        assert await device.read("active_power") == 1500


@pytest.mark.medium
@virtual_time
async def test_rejected_model_is_retried_after_ten_minutes():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(701, W=1500, W_SF=0), model_block(714, **DC)
    )
    rule = virtual.inject(Refuse(2), addresses=range(40225 + 5, 40225 + 45))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        assert "714.DCW" not in await device.read()
        rule.lift()
        assert "714.DCW" not in await device.read()
        await asyncio.sleep(700)

        assert (await device.read())["714.DCW"] == 900


@pytest.mark.medium
@virtual_time
async def test_inverter_with_many_models_has_one_name_per_value():
    # The models and lengths of a Kostal PLENTICORE: https://github.com/evcc-io/evcc/issues/15726
    virtual = sunspec_device(
        model_block(1, 66, **COMMON_MODEL),
        model_block(103, **INVERTER, WH=56985670, WH_SF=0, PF=1000, PF_SF=-3),
        model_block(113, W=1500.0, Hz=50.01),
        model_block(120, WRtg=8000, WRtg_SF=0),
        model_block(123),
        model_block(160, DCW_SF=0, DCV_SF=-1, N=3, module=[{"DCW": 700}, {"DCW": 800}, {"DCW": 0}]),
        model_block(203, W=-200, W_SF=0),
        model_block(802, SoC=68, SoC_SF=0, V=2542, V_SF=-1),
    )
    values = await read(virtual)

    assert {name: value for name, value in values.items() if "." not in name and value} == {
        "manufacturer": "Maker",
        "model": "Model",
        "firmware": "1.0",
        "serial_number": "0000",
        "active_power": 1500,
        "current": 6.5,
        "frequency": 50.01,
        "energy_produced": 56985670,
        "power_factor": 1,
        "state": "MPPT",
        "grid_active_power": -200,
        "battery_charge": 0.68,
        "battery_voltage": 254.2,
    }
    assert values["160.module.2.DCW"] == 800
    assert "120.WRtg" not in values
    assert await read(virtual, "120.WRtg") == 8000


@pytest.mark.medium
@virtual_time
async def test_discovery_is_not_repeated_if_every_response_closes_the_connection():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), model_block(203, W=-5, W_SF=0)
    )
    virtual.inject(Close(answered=True))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        await device.read()
        await device.read()
        virtual.clear_log()

        assert (await device.read())["active_power"] == 1500
    assert len(virtual.requests) == 2


SOLAREDGE = model_block(1, **{**COMMON_MODEL, "Mn": "SolarEdge"})
METER = model_block(203, W=-300, W_SF=0)
MANUFACTURER_ADDRESS = 40004
METER_ADDRESS = 40122


@pytest.mark.medium
@pytest.mark.parametrize("fault", [Refuse(4), Refuse(11), Silence()])
@virtual_time
async def test_failed_read_of_the_manufacturer_does_not_invert_the_power(fault):
    virtual = sunspec_device(SOLAREDGE, METER)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        with virtual.inject(fault, addresses=MANUFACTURER_ADDRESS), pytest.raises(DeviceError):
            await device.read("active_power")

        assert await device.read("active_power") == 300


@pytest.mark.medium
@pytest.mark.parametrize("fault", [Refuse(2), Refuse(4), Refuse(11), Silence()])
@virtual_time
async def test_interrupted_discovery_is_repeated_after_a_minute(fault):
    virtual = sunspec_device(SOLAREDGE, model_block(103, **INVERTER), METER)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        with virtual.inject(fault, addresses=METER_ADDRESS):
            assert "grid_active_power" not in await device.read()
        await asyncio.sleep(61)

        assert (await device.read())["grid_active_power"] == 300


@pytest.mark.medium
@virtual_time
async def test_discovery_backs_off_if_the_chain_always_ends_with_a_failure():
    virtual = sunspec_device(SOLAREDGE, model_block(103, **INVERTER), end=[])
    virtual.inject(Refuse(4), addresses=METER_ADDRESS)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as device,
    ):
        schemas = set()
        for _ in range(20):
            await device.read("active_power")
            schemas.add(device.schema)
            await asyncio.sleep(61)

    assert sum(request.address == METER_ADDRESS for request in virtual.requests) == 3
    assert len(schemas) == 1


@pytest.mark.medium
@virtual_time
async def test_model_replaced_by_a_shorter_one_is_rediscovered():
    virtual = sunspec_device(SOLAREDGE, model_block(113, W=5.0))
    shorter = model_chain(SOLAREDGE, model_block(103, **INVERTER))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        await device.read()
        virtual.set_raw("holding_register", 40000, shorter)
        virtual.remove("holding_register", range(40000 + len(shorter), 40134))

        assert (await device.read())["active_power"] == 1500


@pytest.mark.medium
@virtual_time
async def test_model_whose_old_addresses_no_longer_exist_is_rediscovered():
    virtual = sunspec_device(SOLAREDGE, model_block(701), METER)
    shorter = model_chain(SOLAREDGE, METER)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        await device.read("203.W")
        virtual.set_raw("holding_register", 40000, shorter)
        virtual.remove("holding_register", range(40000 + len(shorter), 40334))
        with pytest.raises(DeviceError):
            await device.read("203.W")

        assert await device.read("203.W") == -300


@pytest.mark.medium
@virtual_time
async def test_model_rejected_with_its_header_stays_missing_until_it_returns():
    virtual = sunspec_device(SOLAREDGE, model_block(103, **INVERTER), METER)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        await device.read()
        with virtual.inject(Refuse(2), addresses=range(METER_ADDRESS, 41000)):
            for _ in range(3):
                assert "grid_active_power" in (await device.read()).missing
        await asyncio.sleep(601)

        assert (await device.read())["grid_active_power"] == 300


@virtual_time
async def test_written_device_address_is_not_read_from_the_cache():
    async with (
        VirtualServer(sunspec_device(SOLAREDGE, METER)) as server,
        AsyncDevice(SunSpec, server.transport) as device,
    ):
        await device.read()
        await device.write({"1.DA": 7})

        assert (await device.read(["1.DA", "active_power"]))["1.DA"] == 7
