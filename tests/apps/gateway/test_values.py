# SPDX-License-Identifier: Apache-2.0
"""Exporting device values: gauges, alarms, missing and stale values, and slow lines."""

from __future__ import annotations

import asyncio
import re
import time
from datetime import UTC, date, datetime
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from heliograph.apps.collect import Batch, Receiver
from heliograph.apps.gateway import load
from heliograph.apps.gateway._devices import polls
from heliograph.catalog import ConfigError
from heliograph.modboss import Link, Schema, Tcp
from heliograph.modboss.virtual import Delay, Refuse, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.gateway import gateway_with_device, run_gateway, serve_device
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until

VALUE = "gateway_device_value"
SPEED = "holding_registers: {speed: {address: 0, codec: uint16}}"


@pytest.mark.medium
@virtual_time
async def test_dead_band_does_not_delay_an_alarm(tmp_path: Path) -> None:
    schema = "holding_registers: {temp: {address: 0, codec: int16, scale: 0.1, alarm_above: 85}}"
    groups = {"all": {"every": 0.1, "dead_bands": {"temp": 5}}}

    with capture("gateway.alarm.*") as events:
        async with gateway_with_device(tmp_path, schema, {"temp": 84.0}, groups=groups) as (
            gateway,
            device,
        ):
            await gateway.wait_for_metric(VALUE, {"temp": 84.0})
            device["temp"] = 87.0
            raised = await events.until("gateway.alarm.raised")
            assert raised.measurements == {"value": 87.0, "limit": 85}
            assert await gateway.metric(VALUE) == {"temp": 84.0}
            device["temp"] = 89.5
            await gateway.wait_for_metric(VALUE, {"temp": 89.5})


@pytest.mark.parametrize(
    ("options", "normal", "alarming", "value"),
    [
        ("codec: uint16, enum: {0: ok, 3: broken}, alarm_above: 0", "ok", "broken", 3.0),
        ("codec: uint16, flags: {1: leak, 4: dry}, alarm_above: 0", set(), {"dry"}, 16.0),
        ("codec: bits, alarm_above: 0", [False] * 16, [False] * 9 + [True] + [False] * 6, 1.0),
        ("codec: boolean, alarm_below: 1", True, False, 0.0),
    ],
)
@virtual_time
async def test_alarm_limit_applies_to_enums_flags_bits_and_booleans(
    tmp_path: Path, options: str, normal: Any, alarming: Any, value: float
) -> None:
    with capture("gateway.alarm.*") as events:
        schema = f"holding_registers: {{state: {{address: 0, {options}}}}}"
        async with gateway_with_device(tmp_path, schema, {"state": normal}) as (gateway, device):
            await gateway.wait_for_metric("gateway_alarm_active", {"state": 0.0})
            device["state"] = alarming
            raised = await events.until("gateway.alarm.raised")
            assert raised.measurements["value"] == value
            device["state"] = normal
            await events.until("gateway.alarm.cleared")


@pytest.mark.medium
@virtual_time
async def test_alarm_limit_applies_to_the_extremes_of_a_list(tmp_path: Path) -> None:
    schema = (
        "holding_registers: {cells: {address: 0-2, codec: 'int16[]', alarm_above: 50, "
        "alarm_below: 5}}"
    )

    with capture("gateway.alarm.*") as events:
        async with gateway_with_device(tmp_path, schema, {"cells": [20, 61, 20]}) as (_, device):
            above = await events.until("gateway.alarm.raised")
            assert (above.metadata["side"], above.measurements["value"]) == ("above", 61)
            device["cells"] = [20, 20, 3]
            below = await events.until("gateway.alarm.raised", count=2)
            assert (below.metadata["side"], below.measurements["value"]) == ("below", 3)


@pytest.mark.medium
@virtual_time
async def test_impossible_value_is_not_exported(tmp_path: Path) -> None:
    schema = """
    holding_registers:
      temp: {address: 0, codec: int16, scale: 0.1, ignore_below: -40, alarm_above: 85}
      speed: {address: 1, codec: uint16}
    """
    ignore = {"temp": {"above": 120}}

    with capture("gateway.value.missing", "gateway.value.returned", "gateway.alarm.*") as events:
        async with gateway_with_device(
            tmp_path, schema, {"temp": 20, "speed": 1}, ignore=ignore
        ) as (gateway, device):
            await gateway.wait_for_metric(VALUE, {"temp": 20.0, "speed": 1.0})
            for speed, impossible, possible in ((2, 3200, 21), (3, -100, 22)):
                device.set_raw("holding_register", 0, [10 * impossible % 65536, speed])
                await gateway.wait_for_metric(VALUE, {"speed": float(speed)})
                missing = (await gateway.health())["devices"]["pump"]["missing"]
                assert f"an impossible value: {impossible}.0 is" in str(missing["temp"])
                device["temp"] = possible
                await gateway.wait_for_metric(VALUE, {"temp": possible, "speed": speed})
            exposition = await gateway.get("/metrics")
            assert re.search(r'\nmodboss_values_ignored_total{.*modboss_mapping="temp"', exposition)
    assert [event.event for event in events] == ["gateway.value.missing", "gateway.value.returned"]


@pytest.mark.medium
@virtual_time
async def test_lists_and_timestamps_are_exported_as_numbers(tmp_path: Path) -> None:
    schema = """
    holding_registers:
      cells: {address: 0-2, codec: 'int16[]', missing: 0x7FFF}
      clock: {address: 3-4, codec: timestamp}
      service: {address: 5-7, codec: date}
    """
    values = {
        "cells": [20, 61, 20],
        "clock": datetime(2026, 1, 2, tzinfo=UTC),
        "service": date(2025, 3, 4),
    }

    async with gateway_with_device(tmp_path, schema, values) as (gateway, device):
        await gateway.wait_for_metric(VALUE, lambda metrics: len(metrics) == 5)
        assert await gateway.metric(VALUE) == {
            "cells.1": 20,
            "cells.2": 61,
            "cells.3": 20,
            "clock": 1767312000,
            "service": datetime(2025, 3, 4).timestamp(),  # noqa: DTZ001 - local time
        }
        device["cells"] = [20, None, 21]
        await gateway.wait_for_metric(VALUE, lambda metrics: metrics.get("cells.3") == 21)
        assert "cells.2" not in await gateway.metric(VALUE)


@virtual_time
async def test_alarm_limit_on_a_string_is_rejected(tmp_path: Path) -> None:
    schema = "holding_registers: {label: {address: 0-3, codec: utf8, alarm_above: 5}}"
    async with serve_device(tmp_path, schema, {"label": "a"}) as (_, document):
        (tmp_path / "gateway.yaml").write_text(str(document))
        with pytest.raises(
            ConfigError, match="label has a limit, but its codec utf8 does not produce num"
        ):
            load(tmp_path / "gateway.yaml")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("schema", "good", "raw", "reason"),
    [
        (
            "codec: int16, missing: 0x8000",
            [51],
            [0x8000],
            "the device reports that it has no value",
        ),
        ("codec: float32", [0x4120, 0], [0x7FC0, 0], "the device reports nan"),
        ("codec: bcd", [0x0012], [0xFFFF], "vibration"),
    ],
)
@virtual_time
async def test_missing_value_ends_its_series(
    tmp_path: Path, schema: str, good: list[int], raw: list[int], reason: str
) -> None:
    text = (
        f"holding_registers:\n  vibration: {{address: 0-{len(good) - 1}, {schema}}}\n"
        "  speed: {address: 5, codec: uint16}\n"
    )

    with capture("gateway.value.*") as events:
        async with serve_device(tmp_path, text, {"speed": 1480}) as (device, document):
            device.set_raw("holding_register", 0, good)
            async with run_gateway(tmp_path, document) as gateway:
                await gateway.wait_for_metric(
                    VALUE, lambda metrics: metrics.keys() == {"vibration", "speed"}
                )
                device.set_raw("holding_register", 0, raw)
                lost = await events.until("gateway.value.missing")
                assert reason in lost.metadata["reason"]
                assert await gateway.metric(VALUE) == {"speed": 1480.0}
                pump = (await gateway.health())["devices"]["pump"]
                assert pump["state"] == "ok"
                assert pump["missing"]["vibration"]["reason"] == lost.metadata["reason"]
                assert pump["missing"]["vibration"]["since"] > 1e9

                device.set_raw("holding_register", 0, good)
                await events.until("gateway.value.returned")
                await gateway.wait_for_metric(
                    VALUE, lambda metrics: metrics.keys() == {"vibration", "speed"}
                )
                assert "missing" not in (await gateway.health())["devices"]["pump"]


@pytest.mark.medium
@virtual_time
async def test_value_that_was_never_available_emits_no_event(tmp_path: Path) -> None:
    text = (
        "holding_registers: {unused: {address: 0, codec: int16, missing: 0x8000}, "
        "speed: {address: 1, codec: uint16}}"
    )

    with capture("gateway.value.*") as events:
        async with gateway_with_device(tmp_path, text, {"unused": None, "speed": 1}) as (
            gateway,
            _,
        ):
            await gateway.wait_for_metric(VALUE, {"speed": 1.0})
            assert "unused" in (await gateway.health())["devices"]["pump"]["missing"]
    events.assert_none("gateway.value.*")


@pytest.mark.medium
@virtual_time
async def test_failing_device_exports_no_values_until_it_recovers(tmp_path: Path) -> None:
    text = (
        "holding_registers: {speed: {address: 0, codec: uint16, alarm_above: 5}, "
        "load: {address: 1, codec: uint16}}"
    )

    values = {"speed": 9, "load": 2}
    async with gateway_with_device(tmp_path, text, values, attempts=1) as (gateway, device):
        await gateway.wait_for_metric(VALUE, {"speed": 9.0, "load": 2.0})
        await gateway.wait_for_metric("gateway_device_failing", {"pump": 0.0})
        with device.inject(Refuse(4)):
            await gateway.wait_for_metric("gateway_device_failing", {"pump": 1.0})
            assert await gateway.metric(VALUE) == {}
            # The alarm stays raised, because the value is unknown.
            assert await gateway.metric("gateway_alarm_active") == {"speed": 1.0}
            assert "exception 4" in (await gateway.health())["devices"]["pump"]["failure"]
        await gateway.wait_for_metric(VALUE, {"speed": 9.0, "load": 2.0})
        await gateway.wait_for_metric("gateway_device_failing", {"pump": 0.0})
        assert "failure" not in (await gateway.health())["devices"]["pump"]


@pytest.mark.medium
@virtual_time
async def test_rejected_register_does_not_affect_other_values(tmp_path: Path) -> None:
    text = (
        "holding_registers: {temp: {address: 1, codec: int16, alarm_above: 75}, "
        "humidity: {address: 2, codec: uint16}}"
    )

    with capture("gateway.alarm.*") as events:
        async with serve_device(tmp_path, text, {"temp": 90, "humidity": 40}) as (device, document):
            device.remove("holding_register", [2])
            async with run_gateway(tmp_path, document) as gateway:
                await events.until("gateway.alarm.raised")
                await gateway.wait_for_metric(VALUE, {"temp": 90.0})
                pump = (await gateway.health())["devices"]["pump"]
                assert pump["state"] == "ok"
                assert "humidity" in pump["missing"]


@pytest.mark.medium
@virtual_time
async def test_units_at_one_address_share_a_connection_whatever_their_options(
    tmp_path: Path,
) -> None:
    (tmp_path / "room.yaml").write_text("holding_registers: {temp: {address: 0, codec: int16}}")
    schema = Schema.from_file(tmp_path / "room.yaml")
    rooms = [VirtualDevice(schema, {"temp": unit}, unit=unit) for unit in (1, 2)]
    options = {
        1: {"spacing": 0.01, "attempts": 1, "close_after": 60, "connect_delay": 0.2},
        2: {"timeout": 10, "on_refusal": "raise", "single_writes": False, "close_after": 30},
    }

    with capture("modboss.link.*", "gateway.device.value") as events:
        async with VirtualServer(*rooms) as server:
            devices = {
                f"room-{unit}": {
                    "address": f"{server.url}?timeout={unit * 30}",
                    "schema": "room.yaml",
                    "unit": unit,
                    **unit_options,
                }
                for unit, unit_options in options.items()
            }
            async with run_gateway(tmp_path, {"devices": devices}):
                await events.until("gateway.device.value", count=2)
    assert events.names.count("modboss.link.connected") == 1


@pytest.mark.medium
@virtual_time
async def test_rejected_register_is_retried_after_ten_minutes(tmp_path: Path) -> None:
    text = "holding_registers: {a: {address: 0, codec: uint16}, b: {address: 1, codec: uint16}}"
    groups = {"all": {"every": 5}}
    async with serve_device(tmp_path, text, {"a": 1, "b": 2}, groups=groups) as (device, document):
        device.remove("holding_register", [1])
        async with run_gateway(tmp_path, document) as gateway:
            await gateway.wait_for_metric(VALUE, {"a": 1.0})
            device.set_raw("holding_register", 1, 3)  # another module was added
            await asyncio.sleep(595)
            assert await gateway.metric(VALUE) == {"a": 1.0}
            await asyncio.sleep(12)  # ten minutes, a tick and a poll have passed
            assert await gateway.metric(VALUE) == {"a": 1.0, "b": 3.0}


@pytest.mark.medium
@virtual_time(timeout=7200)
async def test_unanswered_register_is_retried_after_an_hour(tmp_path: Path) -> None:
    text = "holding_registers: {a: {address: 0, codec: uint16}, b: {address: 1, codec: uint16}}"
    options = {"attempts": 1, "timeout": 0.3, "groups": {"all": {"every": 10}}}
    async with serve_device(tmp_path, text, {"a": 1, "b": 2}, **options) as (device, document):
        silence = device.inject(Silence(), addresses=[1])
        async with run_gateway(tmp_path, document) as gateway:
            with silence:
                await asyncio.sleep(300)
                assert await gateway.metric(VALUE) == {"a": 1.0}
            await asyncio.sleep(3290)
            assert await gateway.metric(VALUE) == {"a": 1.0}
            await asyncio.sleep(30)  # an hour, a few ticks and a poll have passed
            assert await gateway.metric(VALUE) == {"a": 1.0, "b": 2.0}


@virtual_time
async def test_unchanged_value_is_repeated(tmp_path: Path) -> None:
    groups = {"all": {"every": 0.05, "repeat": 0.4, "dead_bands": {"speed": 5}}}

    with capture("gateway.device.value") as events:
        async with gateway_with_device(tmp_path, SPEED, {"speed": 70}, groups=groups) as (
            _,
            device,
        ):
            first = await events.until("gateway.device.value")
            device["speed"] = 73  # within the dead band, so it is not exported immediately
            second = await events.until("gateway.device.value", count=2)
            third = await events.until("gateway.device.value", count=3)
        assert [item.measurements["value"] for item in (first, second, third)] == [70, 73, 73]
        times = [item.measurements["system_time"] for item in (first, second, third)]
        for before, after in pairwise(times):
            assert 0.399e9 <= after - before <= 0.451e9, "the first poll after `repeat` reports it"


@pytest.mark.medium
@real_time
async def test_collector_and_prometheus_get_the_same_values(tmp_path: Path) -> None:
    exported: list[float] = []

    def take(batch: Batch) -> None:
        values = [metric for metric in batch.metrics if metric.name == "gateway.device.value"]
        exported.extend(point.value for item in values for point in item.points)

    with Receiver(take) as receiver:
        endpoint = f"http://{receiver.http}"
        async with serve_device(tmp_path, SPEED, {"speed": 7}) as (_, document):
            otlp = {"endpoint": endpoint, "metric_interval": 0.1}
            async with run_gateway(tmp_path, {**document, "otlp": otlp}) as gateway:
                await gateway.wait_for_metric(VALUE, {"speed": 7.0})
                # The series ends with the gateway, so it must have been exported before.
                await async_wait_until(lambda: exported)
    assert {*exported} == {7.0}


@pytest.mark.slow
@real_time
async def test_unreachable_device_causes_one_log_event(tmp_path: Path) -> None:
    logs: list[str] = []

    with (
        Receiver(lambda batch: logs.extend(log.event_name for log in batch.logs)) as receiver,
        capture() as seen,
    ):
        endpoint = f"http://{receiver.http}"
        async with serve_device(tmp_path, SPEED, {}) as (_, document):
            document["devices"]["pump"]["address"] = f"tcp://127.0.0.1:{free_port()}"
            async with run_gateway(tmp_path, {**document, "otlp": {"endpoint": endpoint}}):
                await seen.until("modboss.link.unreachable", count=5, timeout=WAIT_TIMEOUT_S)
    assert [log for log in logs if "failing" in log or "link" in log] == ["gateway.device.failing"]


@pytest.mark.medium
@virtual_time
async def test_values_become_stale_during_a_slow_request(tmp_path: Path) -> None:
    async with gateway_with_device(tmp_path, SPEED, {"speed": 7}, timeout=60) as (gateway, device):
        with device.inject(Delay(20)):
            await asyncio.sleep(9.5)
            assert await gateway.metric(VALUE) == {"speed": 7.0}
            await asyncio.sleep(3)  # ten seconds and two ticks have passed
            assert await gateway.metric(VALUE) == {}
            pump = (await gateway.health())["devices"]["pump"]
            assert "the gateway keeps requesting them" in pump["failure"]
        await gateway.wait_for_metric(VALUE, {"speed": 7.0})
        await gateway.wait_for_metric("gateway_device_failing", {"pump": 0.0})


@pytest.mark.medium
@virtual_time
async def test_suspended_gateway_does_not_mark_devices_as_failing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    later = SimpleNamespace(**{**vars(time), "monotonic": lambda: time.monotonic() + 60})

    with capture("gateway.device.failing") as events:
        async with gateway_with_device(tmp_path, SPEED, {"speed": 7}) as (gateway, _):
            await gateway.wait_for_metric(VALUE, {"speed": 7.0})
            gateway.gateway._polls.tick()
            monkeypatch.setattr(polls, "time", later)
            gateway.gateway._polls.tick()
            assert (await gateway.health())["devices"]["pump"]["state"] == "ok"
    assert not list(events)


def test_slow_line_is_attributed_to_timeouts_only_in_the_minute_that_had_them() -> None:
    line = polls.DeviceLine("key", Link(Tcp("127.0.0.1")))
    line.link.unanswered_s = 30
    for hint in ("timeouts took 30 s; look for an unresponsive device", "increase `every`"):
        line.count(due=120, skipped=60)
        line.check_load(60)
        assert hint in str(line.problem)


def test_line_is_overloaded_after_a_minute_with_many_skipped_readings() -> None:
    line = polls.DeviceLine("key", Link(Tcp("127.0.0.1")))
    line.count(due=120, skipped=60)
    line.check_load(59)
    assert line.problem is None
    line.check_load(1)
    assert "50% of the readings were skipped" in str(line.problem)
    line.count(due=120, skipped=3)
    line.check_load(60)
    assert line.problem is None
    line.count(due=2, skipped=1)  # of a device that is read twice a minute
    line.check_load(60)
    assert line.problem is None


@pytest.mark.medium
@virtual_time
async def test_overloaded_line_is_reported_until_it_recovers(tmp_path: Path) -> None:
    groups, line = {"all": {"every": 1}}, {"part": "line"}
    with capture("gateway.part.*") as events:
        async with gateway_with_device(tmp_path, SPEED, groups=groups) as (gateway, device):
            with device.inject(Delay(2.5)):
                failing = await events.until("gateway.part.failing", metadata=line, timeout=61)
            await events.until("gateway.part.recovered", metadata=line, timeout=61)
    assert failing.metadata["about"] == gateway.config["devices"]["pump"]["address"]
    assert "of the readings were skipped" in str(failing.metadata["failure"])


@pytest.mark.medium
@virtual_time
async def test_change_equal_to_the_dead_band_is_not_exported(tmp_path: Path) -> None:
    schema = "holding_registers: {temp: {address: 0, codec: int16, scale: 0.1}, step: 1}"
    groups = {"all": {"every": 0.1, "dead_bands": {"temp": 0.1}}}
    values = {"temp": 20.0, "step": 0}

    async with gateway_with_device(tmp_path, schema, values, groups=groups) as (gateway, device):
        await gateway.wait_for_metric(VALUE, values)
        device["temp"] = 20.1
        device["step"] = 1
        await gateway.wait_for_metric(VALUE, {"temp": 20.0, "step": 1})


@pytest.mark.medium
@virtual_time
async def test_slow_group_is_not_stale_between_its_polls(tmp_path: Path) -> None:
    with capture("gateway.device.failing") as events:
        async with gateway_with_device(tmp_path, SPEED, groups={"all": {"every": 30}}):
            await asyncio.sleep(100)
    events.assert_none("gateway.device.failing")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "normal", "alarming", "compared"),
    [
        ("bit: 8-10, enum: {0: idle, 1: run, 3: fault}, alarm_above: 2", "run", "fault", 3.0),
        ("codec: float32, alarm_above: 1.1", 1.1, 1.2, 1.2),
        ("codec: float32, alarm_below: 0.9", 0.9, 0.8, 0.8),
        ("codec: float32, scale: 1000.0, alarm_above: 5", 0.0, 1e41, pytest.approx(1e41)),
    ],
)
@virtual_time
async def test_limit_is_compared_with_the_number_as_the_device_file_writes_it(
    tmp_path: Path, options: str, normal: Any, alarming: Any, compared: float
) -> None:
    schema = f"holding_registers: {{level: {{address: 0, {options}}}}}"
    with capture("gateway.alarm.raised") as events:
        async with gateway_with_device(tmp_path, schema, {"level": normal}) as (_, device):
            device["level"] = alarming
            await asyncio.sleep(2)

    assert [event.measurements["value"] for event in events] == [compared]


@pytest.mark.medium
@virtual_time
async def test_value_that_does_not_return_after_an_outage_is_reported(tmp_path: Path) -> None:
    schema = "holding_registers: {temp: {address: 0, codec: uint16, missing: 65535}}"
    with capture("gateway.value.missing") as events:
        async with gateway_with_device(tmp_path, schema, {"temp": 20}) as (gateway, device):
            with device.inject(Refuse(4)):
                await gateway.wait_for_device("pump", "failing")
                device["temp"] = None
            await gateway.wait_for_device("pump")

    assert [event.metadata["mapping"] for event in events] == ["temp"]


@pytest.mark.medium
@virtual_time
async def test_repeat_is_not_skipped_if_a_response_is_slightly_faster(tmp_path: Path) -> None:
    groups = {"all": {"every": 10, "repeat": 10}}
    with capture("gateway.device.value") as events:
        async with gateway_with_device(tmp_path, SPEED, groups=groups) as (_, device):
            with device.inject(Delay(0.2)):
                await asyncio.sleep(15)
            await asyncio.sleep(20)

    assert len(list(events)) == 4


@pytest.mark.medium
@virtual_time
async def test_equal_limits_raise_an_alarm_for_every_other_value(tmp_path: Path) -> None:
    alarms = {"speed": {"below": 1, "above": 1}}
    with capture("gateway.alarm.*") as events:
        async with gateway_with_device(tmp_path, SPEED, {"speed": 1}, alarms=alarms) as (_, device):
            for speed in (0, 1, 2, 1):
                device["speed"] = speed
                await asyncio.sleep(2)

    assert [event.measurements["value"] for event in events] == [0, 1, 2, 1]


@pytest.mark.medium
@virtual_time
async def test_missing_gauge_follows_a_value_until_a_reload_stops_polling_it(
    tmp_path: Path,
) -> None:
    schema = "holding_registers: {flow: {address: 0-1, codec: float32}, speed: {address: 2}}"
    not_a_number = [0x7FC0, 0]
    async with gateway_with_device(tmp_path, schema) as (gateway, device):
        assert await gateway.metric("gateway_value_missing") == {}
        for registers, expected in ((not_a_number, 1), ([0, 0], 0), (not_a_number, 1)):
            device.set_raw("holding_register", 0, registers)
            await gateway.wait_for_metric("gateway_value_missing", {"flow": expected})

        gateway.config["devices"]["pump"]["groups"]["all"]["names"] = ["speed"]
        gateway.reload()
        await gateway.wait_for_metric("gateway_value_missing", {})


@pytest.mark.medium
@virtual_time
async def test_missing_gauge_follows_impossible_values_that_are_no_longer_logged(
    tmp_path: Path,
) -> None:
    ignore = {"speed": {"above": 100}}
    with capture("gateway.value.missing", "gateway.value.returned") as events:
        async with gateway_with_device(tmp_path, SPEED, ignore=ignore) as (gateway, device):
            for speed, expected in ((500, 1), (50, 0), (500, 1), (50, 0)):
                device["speed"] = speed
                await gateway.wait_for_metric("gateway_value_missing", {"speed": expected})

    assert len(list(events)) == 2
