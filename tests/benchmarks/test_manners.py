# SPDX-License-Identifier: Apache-2.0
"""The comparison of what arrived with what devices held finds what is wrong, late or missing."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[2]))
from benchmarks.gateway import manners


def test_a_value_says_when_and_where_it_was_read() -> None:
    assert manners.age("temperature", 1007, 5009.5) == 2
    assert manners.age("temperature", 1999, 5001) == 2
    assert manners.age("temperature", 3007, 5009) is None  # its neighbour's


def test_wrong_old_and_missing_values_are_told_apart() -> None:
    at = 5010.0
    held = {("a", "temperature"): 1009.0, ("a", "pressure"): 3010.0, ("a", "power"): 5010.0}
    exports = [
        (at, held),
        (at, {**held, ("a", "pressure"): 1010.0}),
        (at, {**held, ("a", "power"): 5000.0}),
        (at, {key: value for key, value in held.items() if key[1] != "power"}),
        (at + 100, {}),
    ]
    gaps = {("a", None): [(at + 95, at + 105, "silent")]}

    found = manners.judge(exports, ["a"], gaps, patience=3)

    assert (found.right, found.oldest) == (9, 1)
    assert found.wrong == ["a: pressure was 1010, None s old", "a: power was 5000, 10 s old"]
    assert found.unnamed == ["a: power at 5010.0"]
    assert found.missing == {"a: silent": 3}


@pytest.mark.slow
def test_received_values_match_the_devices() -> None:
    found = manners.run(8.0, patience=30.0, say=lambda _: None)

    assert found.wrong == []
    assert found.unnamed == []
    assert found.right > 100
    assert any("lacks-a-register" in each for each in found.missing)
