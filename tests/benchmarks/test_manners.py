# SPDX-License-Identifier: Apache-2.0
"""Tests that the device quirks benchmark detects incorrect, stale and missing values."""

from __future__ import annotations

import pytest

from benchmarks.gateway import manners


def test_value_identifies_its_register_and_age() -> None:
    assert manners.age("temperature", 1007, 5009.5) == 2
    assert manners.age("temperature", 1999, 5001) == 2
    assert manners.age("temperature", 3007, 5009) is None  # in the range of "pressure"


def test_verify_distinguishes_incorrect_stale_and_missing_values() -> None:
    at = 5010.0
    held = {("a", "temperature"): 1009.0, ("a", "pressure"): 3010.0, ("a", "power"): 5010.0}
    exports = [
        (at, held),
        (at, {**held, ("a", "pressure"): 1010.0}),
        (at, {**held, ("a", "power"): 5000.0}),
        (at, {key: value for key, value in held.items() if key[1] != "power"}),
        (at + 100, {}),
    ]
    gaps = {("a", None): [(at + 95, at + 105, "timeout")]}

    found = manners.verify(exports, ["a"], gaps, max_age=3)

    assert (found.correct, found.oldest) == (9, 1)
    assert found.incorrect == ["a: pressure was 1010, None s old", "a: power was 5000, 10 s old"]
    assert found.unexplained == ["a: power at 5010.0"]
    assert found.missing == {"a: timeout": 3}


@pytest.mark.slow
def test_received_values_match_the_devices() -> None:
    found = manners.run(8.0, max_age=30.0, report=lambda _: None)

    assert found.incorrect == []
    assert found.unexplained == []
    assert found.correct > 100
    assert any("lacks-a-register" in each for each in found.missing)
