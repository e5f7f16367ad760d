# SPDX-License-Identifier: Apache-2.0
"""Raising, clearing and serializing alarms."""

from __future__ import annotations

import json
from typing import Any

import pytest

from heliograph.apps.gateway._alarms import Alarm, Alarms


def judge(alarms: Alarms, value: float, told_by: str = "g1@a") -> list[tuple[str, bool]]:
    changes = alarms.judge("boiler-1", "flow", value, below=5.0, above=75.0, told_by=told_by)
    return [(item.side, item.raised) for item in changes]


def test_alarm_is_returned_only_when_raised_or_cleared() -> None:
    alarms = Alarms()

    assert judge(alarms, 75.0) == []
    assert judge(alarms, 75.1) == [("above", True)]
    assert judge(alarms, 80.0) == []
    assert [item.value for item in alarms] == [80.0]
    assert judge(alarms, 75.0) == [("above", False)]
    assert len(alarms) == 0


def test_jump_across_both_limits_clears_one_alarm_and_raises_the_other() -> None:
    alarms = Alarms()
    judge(alarms, 80.0)

    assert judge(alarms, 4.9) == [("below", True), ("above", False)]


def test_value_without_limits_raises_no_alarm() -> None:
    assert Alarms().judge("a", "b", 1e9, below=None, above=None, told_by="g1@a") == []


def test_alarm_is_not_raised_again_after_failover() -> None:
    alarms = Alarms()
    assert alarms.note(Alarm("boiler-1", "flow", "above", True, 80.0, 75.0, "g2@b"))
    assert not alarms.note(Alarm("boiler-1", "flow", "above", True, 81.0, 75.0, "g2@b"))

    assert judge(alarms, 82.0) == []
    assert judge(alarms, 70.0) == [("above", False)]


@pytest.mark.parametrize(
    ("limited_key", "remaining"),
    [(("boiler-1", "flow", "above"), 1), (("boiler-1", "flow", "below"), 0), (("x", "y", "z"), 0)],
)
def test_alarm_is_discarded_when_its_limit_is_removed(
    limited_key: tuple[str, ...], remaining: int
) -> None:
    alarms = Alarms()
    judge(alarms, 80.0)

    alarms.keep(lambda *key: key == limited_key)

    assert len(alarms) == remaining


def test_alarm_survives_a_json_round_trip() -> None:
    alarm = Alarm("boiler-1", "flow", "above", True, 80.0, 75.0, "g2@b")

    assert Alarm.parse(json.loads(json.dumps(alarm.message()))) == alarm


@pytest.mark.parametrize(
    "change",
    [
        {"side": "left"},
        {"side": []},
        {"raised": 1},
        {"value": "much"},
        {"limit": None},
        {"device": 5},
        {"told_by": None},
    ],
)
def test_invalid_alarm_is_rejected(change: dict[str, Any]) -> None:
    message = Alarm("boiler-1", "flow", "above", True, 80.0, 75.0, "g2@b").message()

    with pytest.raises(ValueError):  # noqa: PT011 - the message is only logged
        Alarm.parse({**message, **change})


def test_incomplete_alarm_is_rejected() -> None:
    with pytest.raises(ValueError, match="invalid alarm"):
        Alarm.parse({"device": "boiler-1"})
