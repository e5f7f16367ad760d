# SPDX-License-Identifier: Apache-2.0
"""What SunSpec devices that are sold get wrong, each on a virtual device that does the same."""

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
        AsyncDevice(SunSpec, server.transport, virtual.unit) as found,
    ):
        return await found.read(names)


@pytest.mark.parametrize("base", [0, 40000, 50000, 40001])
@virtual_time
async def test_the_marker_is_found_at_each_base(base):
    values = await read(
        sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), base=base)
    )

    assert values["active_power"] == 1500
    assert values["frequency"] == 50.01
    assert values["manufacturer"] == "Maker"


@virtual_time
async def test_values_have_the_time_of_their_own_request():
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
async def test_the_first_model_may_have_any_length(length):
    values = await read(
        sunspec_device(model_block(1, length, **COMMON_MODEL), model_block(103, **INVERTER))
    )

    assert values["active_power"] == 1500
    assert values["manufacturer"] == "Maker"
    assert values.get("model") == ("Model" if length > 15 else None)


@virtual_time
async def test_registers_that_a_new_firmware_has_moved_are_found_again():
    virtual = sunspec_device(model_block(1, 65, **COMMON_MODEL), model_block(103, **INVERTER))
    moved = model_chain(
        model_block(1, 66, **COMMON_MODEL), model_block(103, **{**INVERTER, "W": 1600})
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        assert await found.read("active_power") == 1500
        virtual.set_raw("holding_register", 40000, moved[:-2])
        before = await found.read("active_power")
        server.drop_connections()
        after = await found.read("active_power")

    assert (before, after) == (1600, 1600)


@virtual_time
async def test_models_that_appear_while_it_was_away_are_found():
    room = [0xFFFF, *[0] * 120]
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), end=room)
    more = model_chain(
        model_block(1, **COMMON_MODEL),
        model_block(103, **INVERTER),
        model_block(203, W=-20, W_SF=0),
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        assert "grid_active_power" not in await found.read()
        virtual.set_raw("holding_register", 40000, more)
        await found.link.disconnect()

        assert (await found.read())["grid_active_power"] == -20


@pytest.mark.parametrize("end", [[0xFFFF, 0], [0xFFFF], [0, 0], []])
@virtual_time
async def test_the_chain_may_end_with_zeros_or_with_an_error(end):
    async with (
        VirtualServer(sunspec_device(model_block(103, **INVERTER), end=end)) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        assert await found.read("active_power") == 1500

    assert list(found.notes) == ([] if end else ["end"])


@virtual_time
async def test_a_model_that_does_not_fit_its_length_is_left_out():
    values = await read(
        sunspec_device(model_block(803, 6), model_block(103, **INVERTER), model_block(64999, 8))
    )

    assert values["active_power"] == 1500
    assert not any(name.startswith("803") for name in values)
    assert values.missing.keys() == {"803"}


@virtual_time
async def test_why_a_model_cannot_be_read_is_said_for_its_number():
    virtual = sunspec_device(
        model_block(803, 6), model_block(103, **INVERTER), model_block(64999, 8)
    )
    values = await read(virtual, ["active_power", "803.NStr", "64999.X"])

    assert dict(values) == {"active_power": 1500}
    assert "its points need 26" in str(values.missing["803.NStr"])
    assert "not among those" in str(values.missing["64999.X"])


DC = {"NPrt": 1, "DCW": 900, "DCW_SF": 0, "Prt": [{"DCW": 900}]}


@pytest.mark.parametrize(
    "fault",
    [Refuse(2), WrongCount(1), Refuse(1), Refuse(4), Refuse(11), Silence(), Close(), Reset()],
)
@virtual_time
async def test_a_model_that_the_device_refuses_does_not_hide_the_others(fault):
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(701, W=1500, W_SF=0), model_block(714, **DC)
    )
    place = 40000 + 2 + 68 + 155
    virtual.inject(fault, addresses=range(place + 4, place + 45))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as found,
    ):
        values = await found.read()
        await found.read()  # it may have closed the connection, so that the models are looked up
        virtual.clear_log()
        again = await found.read()

    assert values["active_power"] == again["active_power"] == 1500
    assert any(name.startswith("714") for name in values.missing)
    assert values.missing.keys() == again.missing.keys()
    assert len(virtual.requests) == 2


@virtual_time
async def test_an_answer_that_is_lost_hides_a_model_for_a_minute_at_most():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), model_block(203, W=5, W_SF=0)
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as found,
    ):
        await found.read()
        with virtual.inject(Refuse(4), addresses=range(40072, 40120), times=1):
            assert await found.read("active_power") == 1500  # asked again
        with virtual.inject(Refuse(4), addresses=range(40072, 40120)):
            assert "active_power" not in await found.read(["active_power", "grid_active_power"])
        await asyncio.sleep(61)
        assert await found.read("active_power") == 1500


@pytest.mark.parametrize("fault", [Refuse(4), Close(), Silence()])
@virtual_time
async def test_the_chain_may_end_with_any_failure(fault):
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), end=[])
    virtual.inject(fault, addresses=range(40002 + 68 + 52, 65536))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as found,
    ):
        assert await found.read("active_power") == 1500


@virtual_time
async def test_a_model_is_read_without_its_number_where_the_device_wants_that():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(701, W=1500, W_SF=0), model_block(714, **DC)
    )
    place = 40000 + 2 + 68 + 155
    virtual.inject(Refuse(2), addresses=place, count=range(3, 126))
    values = await read(virtual)

    assert values["714.DCW"] == 900
    assert values["714.Prt.1.DCW"] == 900
    assert values["active_power"] == 1500


@virtual_time
async def test_a_value_always_has_the_scale_factor_of_its_own_request():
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
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        assert {await found.read("active_power") for _ in range(20)} == {1500}


@virtual_time
async def test_a_factor_that_is_far_from_its_value_is_looked_at_again():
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
        (0, None),  # the specification has no other sign for none
        (3_000_000_000, 3_000_000_000),
        (4_200_000_000, 4_200_000_000),
    ],
)
@virtual_time
async def test_counters_go_up_to_their_end_and_may_have_other_signs_for_none(counter, value):
    values = await read(
        sunspec_device(
            model_block(1, **COMMON_MODEL),
            model_block(103, WH=counter, WH_SF=0),
            model_block(203, TotWhExp=counter, TotWh_SF=0),
        )
    )

    assert (values["energy_produced"], values["grid_energy_export"]) == (value, value)


@virtual_time
async def test_kostals_meter_counts_exported_energy_down_from_0():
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
async def test_energy_that_means_nothing_is_none_in_each_type(model, points):
    values = await read(
        sunspec_device(model_block(1, **COMMON_MODEL), model_block(model, **points))
    )

    assert values["energy_produced"] is None


@pytest.mark.parametrize("filler", [[0x8000], [0xFFFF], [0x8000, 0xFFFF]])
@virtual_time
async def test_a_device_that_starts_has_no_values(filler):
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), model_block(203, W=5, W_SF=0)
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        working = await found.read()
        for at, length in ((40072, 50), (40124, 105)):
            virtual.set_raw("holding_register", at, [*filler * length][:length])
        starting = await found.read()

    assert working["state"] == "MPPT"
    assert not starting.missing
    assert {name for name, value in starting.items() if value is not None} == {
        "manufacturer",
        "model",
        "firmware",
        "serial_number",
    }


@virtual_time
async def test_a_bit_field_whose_highest_bit_is_set_says_nothing():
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
        AsyncDevice(SunSpec, server.transport, retry=None) as found,
    ):
        virtual.set_raw("holding_register", 40004, [0x8000] * 16)
        with pytest.raises(DeviceError, match="is starting"):
            await found.read()
        virtual.set_raw("holding_register", 40004, name)

        # Only of this maker it is known which sign the power has.
        assert await found.read("active_power") == 300


@virtual_time
async def test_parts_that_a_device_does_not_know_while_it_starts_are_there_a_minute_later():
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(714, **DC))
    count = 40002 + 68 + 4
    assert virtual.raw("holding_register", count) == [DC["NPrt"]]
    virtual.set_raw("holding_register", count, 0x8000)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        assert "714" in (await found.read()).missing
        virtual.set_raw("holding_register", count, DC["NPrt"])
        await asyncio.sleep(61)

        assert (await found.read())["714.DCW"] == 900


@pytest.mark.parametrize(
    ("held", "text"), [(b"\xff" * 32, None), (b"Maker\xff\xff\xff", "Maker"), (b" " * 32, None)]
)
@virtual_time
async def test_a_text_may_be_filled_up_with_anything(held, text):
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER))
    words = [int.from_bytes(held[at : at + 2], "big") for at in range(0, len(held), 2)]
    virtual.set_raw("holding_register", 40004, words)

    assert await read(virtual, "manufacturer") == text


@pytest.mark.parametrize(("number", "factor"), [(9850, -2), (985, -3), (-985, -3)])
@virtual_time
async def test_power_factors_are_shares_whether_or_not_the_device_has_percents(number, factor):
    values = await read(sunspec_device(model_block(103, PF=number, PF_SF=factor)))

    assert abs(values["power_factor"]) == 0.985


@virtual_time
async def test_the_same_model_twice_has_two_names():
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


@pytest.mark.parametrize("integers", [True, False])
@virtual_time
async def test_an_inverter_has_integers_or_floats_or_both_by_its_settings(integers):
    whole = model_block(103, **INVERTER) if integers else model_block(103)
    values = await read(
        sunspec_device(whole, model_block(113, W=1500.0) if not integers else model_block(113))
    )

    assert values["active_power"] == 1500
    assert not any(name.endswith(".W") for name in values)


@pytest.mark.parametrize(("maker", "power"), [("SolarEdge", 300), ("Fronius", -300)])
@virtual_time
async def test_import_from_the_grid_is_positive_whichever_way_the_maker_counts(maker, power):
    common = model_block(1, **{**COMMON_MODEL, "Mn": maker})
    values = await read(sunspec_device(common, model_block(203, W=-300, W_SF=0)))

    assert values["active_power"] == power


@virtual_time
async def test_a_device_without_a_marker_says_where_else_to_look():
    with pytest.raises(NotSunSpecError, match="another unit ID"):
        await read(VirtualDevice(raw={"holding_register": {0: [1, 2, 3]}}))


@virtual_time
async def test_a_device_that_is_silent_has_timed_out():
    virtual = sunspec_device(model_block(103, **INVERTER))
    virtual.inject(Silence())
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as found,
    ):
        with pytest.raises(ReplyTimeoutError):
            await found.read()


@virtual_time
async def test_a_scale_factor_beyond_the_specification_is_a_value_without_meaning():
    values = await read(
        sunspec_device(model_block(103, **{**INVERTER, "W_SF": 77})), ["active_power", "current"]
    )

    assert dict(values) == {"current": 6.5}
    assert "scale factor is 77" in str(values.missing["active_power"])


@virtual_time
async def test_an_inverter_and_its_meter_take_two_requests_a_second():
    virtual = Snapshot.load(DATA / "sunspec-solaredge.json").virtual()
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        await found.read()
        virtual.clear_log()
        await found.read()

    assert len(virtual.requests) == 2
    assert not any(request.values for request in virtual.requests)


@virtual_time
async def test_a_real_inverter_has_the_values_that_another_client_read():
    expected = json.loads((DATA / "sunspec-solaredge.expected.json").read_text("utf-8"))
    virtual = Snapshot.load(DATA / "sunspec-solaredge.json").virtual()
    values = await read(virtual, list(expected["expected"]))

    assert dict(values) == expected["expected"]


def test_a_program_without_asyncio_reads_it_too():
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER))
    with VirtualServer(virtual) as server, Device(SunSpec, server.transport) as found:
        assert found.read("active_power") == 1500
        assert found.read()["state"] == "MPPT"
        assert found.schema.mappings["active_power"].unit == "W"


@virtual_time
async def test_a_group_that_is_polled_follows_what_the_device_has():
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


def test_a_file_may_name_what_a_device_has_in_groups_and_further_models():
    for name in (
        "meter_2_active_power",
        "203#2.W",
        "160.module.2.DCW",
        "714.Prt.1.DCW",
        "103.Evt1",
    ):
        assert name in SunSpec.mappings, name


def test_a_device_has_time_for_its_answers():
    with Device(SunSpec, Tcp("127.0.0.1", 1)) as device:
        assert device.unit.timeout == 5


def test_an_alarm_bit_is_a_number_for_limits():
    codec = SunSpec.mappings["103.Evt1"].codec

    assert codec.to_number(frozenset({"GROUND_FAULT", "bit31"})) == 1 + (1 << 31)
    assert codec.to_number(frozenset()) == 0
    assert SunSpec.mappings["103.St"].codec.to_number("MPPT") == 4


@pytest.mark.medium
@pytest.mark.parametrize(("most", "requests"), [(100, 8), (60, 11)])
@virtual_time
async def test_a_device_that_gives_fewer_registers_at_once_is_asked_for_fewer(most, requests):
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL),
        model_block(103, **INVERTER),
        model_block(701, W=1, W_SF=0),
        model_block(203, W=-5, W_SF=0),
    )
    virtual.inject(Refuse(3), count=range(most + 1, 126))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        values = await found.read()
        virtual.clear_log()
        again = await found.read()

    assert values == again
    assert values["active_power"] == 1500
    assert values["grid_active_power"] == -5
    assert not values.missing
    assert len(virtual.requests) <= requests


@pytest.mark.parametrize("fault", [Silence(), Close()])
@virtual_time
async def test_the_marker_is_found_where_the_device_is_silent_elsewhere(fault):
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), base=0)
    virtual.inject(fault, addresses=range(30000, 65536))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport, retry=None) as found,
    ):
        assert await found.read("active_power") == 1500


@virtual_time
async def test_a_model_that_is_refused_at_night_is_there_again_in_the_morning():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(701, W=1500, W_SF=0), model_block(714, **DC)
    )
    rule = virtual.inject(Refuse(2), addresses=range(40225 + 5, 40225 + 45))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        assert "714.DCW" not in await found.read()
        rule.lift()
        assert "714.DCW" not in await found.read()
        await asyncio.sleep(700)

        assert (await found.read())["714.DCW"] == 900


@virtual_time
async def test_an_inverter_with_many_models_has_one_name_for_each_value():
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


@virtual_time
async def test_a_device_that_closes_each_connection_is_not_walked_again_and_again():
    virtual = sunspec_device(
        model_block(1, **COMMON_MODEL), model_block(103, **INVERTER), model_block(203, W=-5, W_SF=0)
    )
    virtual.inject(Close(answered=True))
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(SunSpec, server.transport) as found,
    ):
        await found.read()
        await found.read()
        virtual.clear_log()

        assert (await found.read())["active_power"] == 1500
    assert len(virtual.requests) == 2
