# SPDX-License-Identifier: Apache-2.0
"""What people read in the log of devices that fall asleep, fail and come back."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph.apps.gateway.devices.log_debounce import STABLE_AFTER_S, EventLine, SilenceFilter
from heliograph.modboss import UnreachableError

OFF = UnreachableError("plc: no connection")
NONE = "the device reports that it has no value"


class Site:
    """A journal, and a clock that stands until it is moved."""

    def __init__(self, **devices: float) -> None:
        self.now = 0.0
        self.journal = SilenceFilter()
        for name in devices or {"roof": 0}:
            about = {"gateway": "g1", "device": name}
            assert not self.journal.take("gateway.device.taken", about, self.now)
        self.wait(2 * STABLE_AFTER_S)

    def wait(self, seconds: float) -> list[EventLine]:
        found = []
        for _ in range(round(seconds)):
            self.now += 1
            found += self.journal.due(self.now)
        return found

    def say(self, event: str, device: str = "roof", **metadata: Any) -> None:
        about = {"group": "default", "failure": OFF, "reason": NONE, **metadata}
        assert self.journal.take(f"gateway.{event}", {"device": device, **about}, self.now)


@pytest.fixture
def site() -> Site:
    return Site()


def names(lines: list[EventLine]) -> list[str]:
    return [each.event.removeprefix("gateway.") for each in lines]


def test_a_device_that_fails_and_returns_has_two_lines(site: Site) -> None:
    site.say("device.failing")
    [failing] = site.wait(60)
    site.say("device.recovered")
    [back] = site.wait(60)

    about = {"gateway": "g1", "device": "roof"}
    assert failing == (
        "gateway.device.failing",
        {},
        {**about, "group": "default", "failure": OFF},
    )
    assert back == ("gateway.device.recovered", {"since_silent": 60 * 10**9}, about)


def test_an_evening_is_one_line_and_the_morning_another(site: Site) -> None:
    evening = []
    for mapping in map(str, range(20)):  # one value after the other
        site.say("value.missing", mapping=mapping)
        evening += site.wait(10)
    for _ in range(4):  # it comes and goes
        site.say("device.failing", group="fast")
        evening += site.wait(200)
        site.say("device.recovered", group="fast")
        evening += site.wait(200)
    site.say("device.failing", group="fast")
    evening += site.wait(12 * 3600)
    site.say("device.recovered", group="fast")
    for mapping in map(str, range(20)):
        site.say("value.returned", mapping=mapping)

    assert names(evening) == ["device.failing"]
    [morning] = site.wait(3600)
    assert morning.event == "gateway.device.recovered"
    assert morning.measurements["since_silent"] > 12 * 3600 * 10**9


def test_a_morning_in_which_a_device_comes_and_goes_is_one_line(site: Site) -> None:
    site.say("device.failing")
    site.wait(9 * 3600)
    morning = []
    for _ in range(4):
        site.say("device.recovered")
        morning += site.wait(90)
        site.say("device.failing")
        morning += site.wait(90)
    site.say("device.recovered")
    morning += site.wait(3600)

    assert names(morning) == ["device.recovered"]


def test_a_weak_link_has_no_lines(site: Site) -> None:
    found = []
    for _ in range(20):  # now and then, all tries of a reading fail
        site.say("device.failing")
        found += site.wait(15)
        site.say("device.recovered")
        found += site.wait(3600)

    assert found == []


def test_a_device_that_fails_from_the_beginning_is_said_at_once() -> None:
    journal = SilenceFilter()
    journal.take("gateway.device.taken", {"gateway": "g1", "device": "roof"}, 0)
    failing = {"device": "roof", "group": "default", "failure": OFF}
    journal.take("gateway.device.failing", failing, 1)

    assert names(journal.due(1)) == ["device.failing"]


def test_a_device_that_comes_and_goes_all_day_has_few_lines(site: Site) -> None:
    found = []
    for _ in range(50):
        site.say("device.failing")
        found += site.wait(100)
        site.say("device.recovered")
        found += site.wait(100)

    assert names(found) == ["device.failing", "device.recovered"]
    site.say("device.failing")
    assert names(site.wait(STABLE_AFTER_S - 1)) == []
    assert names(site.wait(1)) == ["device.failing"]


def test_values_that_a_device_lacks_at_night_are_one_line(site: Site) -> None:
    for mapping in ("power", "voltage", "current", "frequency", "energy"):
        site.say("value.missing", mapping=mapping)

    assert site.wait(STABLE_AFTER_S - 1) == []
    [missing] = site.wait(8 * 3600)
    assert missing.metadata["mapping"] == "power, voltage, current and 2 more"
    assert missing.metadata["reason"] == NONE

    for mapping in ("power", "voltage", "current", "frequency"):
        site.say("value.returned", mapping=mapping)
    [back] = site.wait(8 * 3600)
    assert back.metadata["mapping"] == "power, voltage, current and 1 more"
    assert back.measurements == {"since_missing": (8 * 3600 + 599) * 10**9}


def test_values_missing_at_startup_are_logged_promptly() -> None:
    journal = SilenceFilter()
    about = {"gateway": "g1", "device": "roof"}
    journal.take("gateway.device.taken", about, 0)
    wrong = {"device": "roof", "mapping": "power", "reason": "illegal data address"}
    journal.take("gateway.value.missing", wrong, 1)

    assert names(journal.due(5)) == []
    assert names(journal.due(6)) == ["value.missing"]


def test_log_lines_are_per_device_and_stop_on_release() -> None:
    site = Site(roof=0, shed=0)
    site.say("device.failing", "roof")
    site.say("device.failing", "shed")
    assert not site.journal.take("gateway.device.given_up", {"device": "shed"}, site.now)

    assert [each.metadata["device"] for each in site.wait(3600)] == ["roof"]
    assert not site.journal.take("gateway.alarm.raised", {"device": "roof"}, site.now)
