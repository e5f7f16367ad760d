# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.partisan._protocol.overlay.history import LEAVING, NEVER, NodeHistory
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import Disconnection

A, B = Atom("a"), Atom("b")


def test_disconnect_ids_start_at_one_for_each_node_and_epoch() -> None:
    history = NodeHistory(HyParViewConfig())

    numbers = [
        history.allocate_disconnect_id(name, epoch)
        for name, epoch in [(A, 1), (A, 1), (B, 1), (A, 2)]
    ]

    assert numbers == [(1, 1), (1, 2), (1, 1), (2, 1)]
    assert history.is_current_id(A, Disconnection(2, 1))
    assert not history.is_current_id(A, Disconnection(1, 2))


def test_lost_node_must_echo_the_next_disconnect_id() -> None:
    history = NodeHistory(HyParViewConfig())
    assert history.is_current_id(A, NEVER)

    history.record_failure(A, 1, 0)

    assert not history.is_current_id(A, NEVER)
    assert history.repeat_disconnect_id(A, 1) == history.repeat_disconnect_id(A, 1) == (1, 1)
    assert history.allocate_disconnect_id(A, 1) == (1, 2)


def test_reminder_allocates_a_disconnect_id_if_none_is_pending() -> None:
    assert NodeHistory(HyParViewConfig()).repeat_disconnect_id(A, 1) == (1, 1)


def test_leave_notice_is_always_new_and_is_not_recorded() -> None:
    history = NodeHistory(HyParViewConfig())

    assert history.record_received_id(A, Disconnection(1, LEAVING))
    assert history.record_received_id(A, Disconnection(1, LEAVING))
    assert history.record_received_id(A, Disconnection(1, 1))
    assert not history.record_received_id(A, Disconnection(1, 1))
    assert history.last_received_id(A) == (1, 1)


def test_departure_expires_after_a_timeout_or_with_a_later_epoch() -> None:
    config = HyParViewConfig()
    history = NodeHistory(config)
    history.record_departure(A, 3, 1, 0)

    assert history.should_ignore(A, config.failed_quarantine)
    assert history.should_ignore(A, 0, epoch=3)
    assert not history.should_ignore(A, 0, epoch=4)
    history.record_departure(A, 3, 1, 0)
    assert not history.should_ignore(A, config.departed_quarantine)


@pytest.mark.medium
@given(st.lists(st.tuples(st.integers(0, 9), st.booleans()), max_size=60))
def test_disconnect_ids_increase_despite_eviction(
    steps: list[tuple[int, bool]],
) -> None:
    history = NodeHistory(
        HyParViewConfig(max_disconnect_ids=3, max_failed_peers=2, max_departed_peers=2)
    )
    last: dict[int, Disconnection] = {}
    for node, lost in steps:
        name = Atom(f"n{node}")
        if lost:
            history.record_failure(name, 1, 0)
            history.record_departure(name, 1, 1, 0)
        else:
            number = history.allocate_disconnect_id(name, 1)
            assert number > last.get(node, NEVER)
            last[node] = number
            history.record_received_id(name, number)

    assert max(len(history._sent_ids), len(history._expected_ids), len(history._received_ids)) <= 3
    assert max(len(history.denied), len(history.departed)) <= 2
