# SPDX-License-Identifier: Apache-2.0
"""`attach` and its siblings as context managers."""

from __future__ import annotations

import pytest

from heliograph import Telemetry


def test_handler_is_attached_only_within_the_block(telemetry: Telemetry) -> None:
    calls = []
    with telemetry.attach("misses", "cache.miss", lambda *call: calls.append(call)) as attachment:
        telemetry.execute("cache.miss")
    telemetry.execute("cache.miss")

    assert calls == [("cache.miss", {}, {}, None)]
    assert "misses" in repr(attachment)


def test_exception_detaches_the_handler_from_all_events(telemetry: Telemetry) -> None:
    with pytest.raises(KeyError), telemetry.attach_many("cache", ["a.hit", "a.miss"], print):
        raise KeyError

    assert telemetry.list_handlers() == []


def test_block_tolerates_a_handler_that_is_already_detached(telemetry: Telemetry) -> None:
    with telemetry.attach("cache", "cache.miss", print):
        telemetry.detach("cache")

    assert telemetry.list_handlers() == []


def test_block_keeps_a_replacement_with_the_same_id(telemetry: Telemetry) -> None:
    with telemetry.attach("cache", "cache.miss", print):
        telemetry.attach("cache", "cache.hit", print, replace=True)

    assert [handler.event for handler in telemetry.list_handlers()] == ["cache.hit"]
