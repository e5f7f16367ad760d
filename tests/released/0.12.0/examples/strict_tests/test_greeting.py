# SPDX-License-Identifier: Apache-2.0
"""Check events against a catalog in pytest.

A test fails if it emits an event that violates greeting.yaml, and the run fails if a declared event
is never emitted. pyproject.toml enables both checks. Misspell a name in greeting.py to try it.
Requires pytest and the `catalog` extra.

    pytest                                # in this directory
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from greeting import greet

if TYPE_CHECKING:
    from heliograph.testing import Captured


def test_greetings_are_counted(telemetry_events: Captured) -> None:
    assert greet(["Ada", "Grace"]) == ["Hello, Ada", "Hello, Grace"]

    telemetry_events.assert_event("greeting.said", {"count": 2}, {"language": "en"})


def test_empty_room_emits_an_exception_event(telemetry_events: Captured) -> None:
    with pytest.raises(ValueError, match="nobody"):
        greet([])

    telemetry_events.assert_none("greeting.said")
    telemetry_events.assert_event("greeting.round.exception", metadata={"reason": ValueError})
