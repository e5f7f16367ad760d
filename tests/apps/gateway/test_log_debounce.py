# SPDX-License-Identifier: Apache-2.0
"""Debouncing the log lines about failing devices and missing values."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph.apps.gateway._devices.log_debounce import STABLE_AFTER_S, EventLine, SilenceFilter
from heliograph.modboss import UnreachableError

OFF = UnreachableError("plc: no connection")
NONE = "the device reports that it has no value"


class Site:
    """A filter with a manual clock."""

    def __init__(self, **devices: float) -> None:
        self.now = 0.0
        self.log_filter = SilenceFilter()
        for name in devices or {"roof": 0}:
            about = {"gateway": "g1", "device": name}
            assert not self.log_filter.take("gateway.device.taken", about, self.now)
        self.wait(2 * STABLE_AFTER_S)

    def wait(self, seconds: float) -> list[EventLine]:
        lines = []
        for _ in range(round(seconds)):
            self.now += 1
            lines += self.log_filter.due(self.now)
        return lines

    def emit(self, event: str, device: str = "roof", **metadata: Any) -> None:
        about = {"group": "default", "failure": OFF, "reason": NONE, **metadata}
        assert self.log_filter.take(f"gateway.{event}", {"device": device, **about}, self.now)


@pytest.fixture
def site() -> Site:
    return Site()


def names(lines: list[EventLine]) -> list[str]:
    return [line.event.removeprefix("gateway.") for line in lines]


def test_outage_logs_a_failure_and_a_recovery(site: Site) -> None:
    site.emit("device.failing")
    [failing] = site.wait(60)
    site.emit("device.recovered")
    [back] = site.wait(60)

    about = {"gateway": "g1", "device": "roof"}
    assert failing == (
        "gateway.device.failing",
        {},
        {**about, "group": "default", "failure": OFF},
    )
    assert back == ("gateway.device.recovered", {"since_silent": 60 * 10**9}, about)


def test_nightly_shutdown_and_restart_log_one_line_each(site: Site) -> None:
    evening = []
    for mapping in map(str, range(20)):  # one value after the other
        site.emit("value.missing", mapping=mapping)
        evening += site.wait(10)
    for _ in range(4):  # the device flaps
        site.emit("device.failing", group="fast")
        evening += site.wait(200)
        site.emit("device.recovered", group="fast")
        evening += site.wait(200)
    site.emit("device.failing", group="fast")
    evening += site.wait(12 * 3600)
    site.emit("device.recovered", group="fast")
    for mapping in map(str, range(20)):
        site.emit("value.returned", mapping=mapping)

    assert names(evening) == ["device.failing"]
    [morning] = site.wait(3600)
    assert morning.event == "gateway.device.recovered"
    assert morning.measurements["since_silent"] > 12 * 3600 * 10**9


@pytest.mark.medium
def test_flapping_recovery_logs_one_line(site: Site) -> None:
    site.emit("device.failing")
    site.wait(9 * 3600)
    morning = []
    for _ in range(4):
        site.emit("device.recovered")
        morning += site.wait(90)
        site.emit("device.failing")
        morning += site.wait(90)
    site.emit("device.recovered")
    morning += site.wait(3600)

    assert names(morning) == ["device.recovered"]


@pytest.mark.medium
def test_short_failures_are_not_logged(site: Site) -> None:
    lines = []
    for _ in range(20):  # now and then, all attempts of a reading fail
        site.emit("device.failing")
        lines += site.wait(15)
        site.emit("device.recovered")
        lines += site.wait(3600)

    assert lines == []


def test_failure_at_startup_is_logged_immediately() -> None:
    log_filter = SilenceFilter()
    log_filter.take("gateway.device.taken", {"gateway": "g1", "device": "roof"}, 0)
    failing = {"device": "roof", "group": "default", "failure": OFF}
    log_filter.take("gateway.device.failing", failing, 1)

    assert names(log_filter.due(1)) == ["device.failing"]


@pytest.mark.medium
def test_constant_flapping_logs_two_lines(site: Site) -> None:
    lines = []
    for _ in range(50):
        site.emit("device.failing")
        lines += site.wait(100)
        site.emit("device.recovered")
        lines += site.wait(100)

    assert names(lines) == ["device.failing", "device.recovered"]
    site.emit("device.failing")
    assert names(site.wait(STABLE_AFTER_S - 1)) == []
    assert names(site.wait(1)) == ["device.failing"]


@pytest.mark.medium
def test_values_missing_at_night_share_one_line(site: Site) -> None:
    for mapping in ("power", "voltage", "current", "frequency", "energy"):
        site.emit("value.missing", mapping=mapping)

    assert site.wait(STABLE_AFTER_S - 1) == []
    [missing] = site.wait(8 * 3600)
    assert missing.metadata["mapping"] == "power, voltage, current and 2 more"
    assert missing.metadata["reason"] == NONE

    for mapping in ("power", "voltage", "current", "frequency"):
        site.emit("value.returned", mapping=mapping)
    [back] = site.wait(8 * 3600)
    assert back.metadata["mapping"] == "power, voltage, current and 1 more"
    assert back.measurements == {"since_missing": (8 * 3600 + 599) * 10**9}


def test_values_missing_at_startup_are_logged_promptly() -> None:
    log_filter = SilenceFilter()
    about = {"gateway": "g1", "device": "roof"}
    log_filter.take("gateway.device.taken", about, 0)
    wrong = {"device": "roof", "mapping": "power", "reason": "illegal data address"}
    log_filter.take("gateway.value.missing", wrong, 1)

    assert names(log_filter.due(5)) == []
    assert names(log_filter.due(6)) == ["value.missing"]


def test_log_lines_are_per_device_and_stop_on_release() -> None:
    site = Site(roof=0, shed=0)
    site.emit("device.failing", "roof")
    site.emit("device.failing", "shed")
    assert not site.log_filter.take("gateway.device.given_up", {"device": "shed"}, site.now)

    assert [line.metadata["device"] for line in site.wait(3600)] == ["roof"]
    assert not site.log_filter.take("gateway.alarm.raised", {"device": "roof"}, site.now)
