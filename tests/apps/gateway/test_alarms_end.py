# SPDX-License-Identifier: Apache-2.0
"""Every alarm is cleared once its cause is gone, and waits as long as its file says."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway import Alarm, load
from heliograph.apps.gateway.config.value_shapes import Hours
from heliograph.catalog import ConfigError
from heliograph.modboss.virtual import Refuse
from heliograph.testing import capture
from tests.apps.gateway.fleet import Fleet
from tests.apps.gateway.test_fleet import NAMES
from tests.apps.gateway.test_values import served
from tests.support.gateway import run_gateway

SCHEMA = "holding_registers: {temp: {address: 0, codec: int16, alarm_above: 85}}"


@pytest.mark.slow
@pytest.mark.parametrize("change", ["cooler", "renamed", "without a limit", "reloaded without"])
def test_an_alarm_ends_whatever_became_of_its_cause(tmp_path: Path, change: str) -> None:
    async def main() -> None:
        with served(tmp_path, SCHEMA, {"temp": 90}) as (device, document):
            async with run_gateway(tmp_path, document) as gateway:
                await events.until("gateway.alarm.raised")
                if change == "reloaded without":
                    (tmp_path / "pump.yaml").write_text(SCHEMA.replace(", alarm_above: 85", ""))
                    gateway.gateway.reload()
                    await events.until("gateway.alarm.cleared")
                    assert (await gateway.state())["alarms"] == []
                    return
            if change == "cooler":
                device["temp"] = 80
            elif change == "renamed":
                document["devices"]["other"] = document["devices"].pop("pump")
            else:
                (tmp_path / "pump.yaml").write_text(SCHEMA.replace(", alarm_above: 85", ""))
            async with run_gateway(tmp_path, document) as gateway:
                cleared = await events.until("gateway.alarm.cleared")
                assert cleared.metadata["device"] == "pump"
                if change == "renamed":  # it is too hot all the same
                    await events.until("gateway.alarm.raised", count=2)
                else:
                    assert (await gateway.state())["alarms"] == []

    with capture("gateway.alarm.*") as events:
        asyncio.run(main())


@pytest.mark.medium
def test_an_alarm_that_goes_on_is_not_raised_again_after_a_restart(tmp_path: Path) -> None:
    async def main() -> None:
        with served(tmp_path, SCHEMA, {"temp": 90}) as (_, document):
            for _ in range(2):
                async with run_gateway(tmp_path, document) as gateway:
                    await gateway.shows("gateway_alarm_active", {"temp": 1.0}.__eq__)
                    assert len((await gateway.state())["alarms"]) == 1

    with capture("gateway.alarm.*", "gateway.device.alarm") as events:
        asyncio.run(main())
    assert sorted(events.names) == ["gateway.alarm.raised", "gateway.device.alarm"]


@pytest.mark.medium
def test_a_damaged_file_of_alarms_begins_anew(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "gateway.alarms").write_text('{"alarms": [{')

    async def main() -> None:
        with served(tmp_path, SCHEMA, {"temp": 90}) as (_, document):
            async with run_gateway(tmp_path, document):
                await events.until("gateway.alarm.raised")

    with capture("gateway.alarm.*") as events:
        asyncio.run(main())
    assert "gateway.alarms; starting without them" in caplog.text
    kept = json.loads((tmp_path / "gateway.alarms").read_text())
    assert [Alarm.parse(each).value for each in kept["alarms"]] == [90]


@pytest.mark.slow
def test_an_alarm_waits_and_has_a_hysteresis(tmp_path: Path) -> None:
    alarms = {"temp": {"for": "1 s", "hysteresis": 5, "above": 80}}

    async def main() -> None:
        with served(tmp_path, SCHEMA, {"temp": 70}, alarms=alarms) as (device, document):
            async with run_gateway(tmp_path, document) as gateway:
                await gateway.shows("gateway_device_value", {"temp": 70.0}.__eq__)
                began = time.monotonic()
                device["temp"] = 84  # and stays so, which is no news
                raised = await events.until("gateway.alarm.raised")
                assert time.monotonic() - began >= 1
                assert raised.measurements == {"value": 84.0, "limit": 80}
                device["temp"] = 76
                await gateway.shows("gateway_device_value", {"temp": 76.0}.__eq__)
                assert await gateway.series("gateway_alarm_active") == {"temp": 1.0}
                device["temp"] = 75
                await events.until("gateway.alarm.cleared")

    with capture("gateway.alarm.*") as events:
        asyncio.run(main())


@pytest.mark.parametrize(
    ("alarms", "fault"),
    [
        ({"tmep": {"above": 5}}, "has no readable mapping 'tmep'"),
        ({"temp": {"below": 90}}, "temp: no value is between 90 and 85"),
        ({"temp": {"below": 81, "hysteresis": 3}}, "with a hysteresis of 3 no value clears both"),
        ({"load": {"for": 5}}, "load has no limit that could raise an alarm"),
        ({"temp": {"for": "5 parsecs"}}, "expected a number between 0 and 86401"),
    ],
)
def test_alarms_that_cannot_work_are_refused(
    tmp_path: Path, alarms: dict[str, Any], fault: str
) -> None:
    schema = SCHEMA.removesuffix("}") + ", load: {address: 1, codec: int16}}"
    with served(tmp_path, schema, {}, alarms=alarms) as (_, document):
        (tmp_path / "gateway.yaml").write_text(json.dumps(document))
        with pytest.raises(ConfigError, match=fault):
            load(tmp_path / "gateway.yaml")


@pytest.mark.parametrize(
    ("text", "covered", "others"),
    [
        ("21:30-05:00", (1290, 1439, 0, 299), (300, 1289, 720)),
        ("8:00 - 24:00", (480, 1439), (0, 479)),
        ("00:00-00:00", (0, 720, 1439), ()),
    ],
)
def test_hours_go_over_midnight(
    text: str, covered: tuple[int, ...], others: tuple[int, ...]
) -> None:
    hours = Hours.parse(text)

    assert all(hours.contains(minute) for minute in covered)
    assert not any(hours.contains(minute) for minute in others)


@pytest.mark.medium
def test_a_silence_is_normal_in_its_hours_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    night = True
    monkeypatch.setattr(Hours, "now", lambda _: night)

    async def main() -> None:
        nonlocal night
        options = {"attempts": 1, "silent_hours": "21:30-05:00"}
        with served(tmp_path, SCHEMA, {"temp": 5}, **options) as (device, document):
            async with run_gateway(tmp_path, document) as gateway:
                await gateway.shows("gateway_device_value", {"temp": 5.0}.__eq__)
                with device.inject(Refuse(4)):
                    await gateway.shows("gateway_device_value", {}.__eq__)
                    pump = (await gateway.state())["devices"]["pump"]
                    assert pump["state"] == "silent"
                    assert await gateway.series("gateway_device_failing") == {"pump": 0.0}
                    events.assert_none("gateway.device.failing")
                    night = False
                    await events.until("gateway.device.failing")
                    await gateway.shows("gateway_device_failing", {"pump": 1.0}.__eq__)
                await events.until("gateway.device.recovered")

    with capture("gateway.device.*") as events:
        asyncio.run(main())


@pytest.mark.thorough
def test_a_value_may_be_missing_in_the_hours_of_silence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    night = True
    monkeypatch.setattr(Hours, "now", lambda _: night)
    schema = "holding_registers: {total: {address: 0, codec: uint16, missing: 0}}"
    options = {"groups": {"all": {"every": 0.1, "repeat": 0.1}}, "silent_hours": "21:30-05:00"}

    async def main() -> None:
        nonlocal night
        with served(tmp_path, schema, {"total": 5}, **options) as (device, document):
            async with run_gateway(tmp_path, document) as gateway:
                for value in (5, 6):
                    device["total"] = value
                    await gateway.shows("gateway_device_value", {"total": float(value)}.__eq__)
                    device["total"] = None
                    await gateway.shows("gateway_device_value", {}.__eq__)
                events.assert_none("gateway.value.*")
                night = False
                await events.until("gateway.value.missing")
                device["total"] = 7
                await events.until("gateway.value.returned")

    with capture("gateway.value.missing", "gateway.value.returned") as events:
        asyncio.run(main())
    assert events.names == ["gateway.value.missing", "gateway.value.returned"]


@pytest.mark.slow
def test_a_gateway_that_missed_the_end_of_an_alarm_asks_for_it(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.start(*NAMES[:2])
        fleet.wait(lambda: fleet.shared(*NAMES[:2]), "shared out")
        [owner] = fleet.holders()["tank"]
        [other] = {*NAMES[:2]} - {owner}
        fleet.plant["tank"]["flow_temp"] = 90.0
        fleet.wait(lambda: bool(fleet.gateways[other].events("gateway.alarm.raised")), "raised")
        fleet.gateways[other].end()
        fleet.plant["tank"]["flow_temp"] = 60.0
        fleet.wait(lambda: bool(fleet.gateways[owner].events("gateway.alarm.cleared")), "cleared")

        fleet.start(other)

        fleet.wait(lambda: bool(fleet.gateways[other].events("gateway.alarm.cleared")), "told")


@pytest.mark.slow
def test_a_new_gateway_learns_an_alarm_from_before_a_restart(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.start(*NAMES[:2])
        fleet.wait(lambda: fleet.shared(*NAMES[:2]), "shared out")
        [owner] = fleet.holders()["tank"]
        [other] = {*NAMES[:2]} - {owner}
        fleet.gateways[other].end()
        fleet.plant["tank"]["flow_temp"] = 90.0
        fleet.wait(lambda: bool(fleet.gateways[owner].events("gateway.alarm.raised")), "raised")
        fleet.gateways[owner].end()

        fleet.start(owner, other)

        fleet.wait(lambda: bool(fleet.gateways[other].events("gateway.alarm.raised")), "told")
