# SPDX-License-Identifier: Apache-2.0
"""Lifeguard's local health and suspicion, as state machines."""

from __future__ import annotations

from math import log
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.partisan._protocol.failure_detection import (
    DetectionConfig,
    Detector,
    Judge,
    LocalHealth,
    Probe,
    Suspect,
    Suspicion,
    Tell,
)
from heliograph.partisan.wire import Atom

SECOND_NS = 1_000_000_000
A, B, C, D, X = (Atom(f"{letter}@127.0.0.1") for letter in "abcdx")
SUSPECT, ALIVE, STRANGER = Atom("suspect"), Atom("alive"), Atom("stranger")


def make_detector(**options: Any) -> Detector:
    return Detector(A, DetectionConfig(**options), ping_timeout=SECOND_NS)


# -- Local health ----------------------------------------------------------------------------------


@pytest.mark.medium
@given(st.lists(st.booleans()), st.integers(1, 20))
def test_health_stays_within_its_bounds(steps: list[bool], limit: int) -> None:
    health = LocalHealth(limit)

    for recovers in steps:
        before = health.score
        health.recover() if recovers else health.degrade()
        assert 0 <= health.score < limit
        assert abs(health.score - before) <= 1
        assert SECOND_NS <= health.scaled(SECOND_NS) <= limit * SECOND_NS


def test_timeouts_scale_with_the_health_score() -> None:
    health = LocalHealth(8)

    for _ in range(100):
        health.degrade()

    assert health.scaled(5) == 40
    health.recover()
    assert health.scaled(5) == 35


def test_late_timer_degrades_local_health() -> None:
    detector = make_detector(lag_tolerance=0.5)

    assert not detector.was_late(due=100, now=100 + SECOND_NS // 2)
    assert detector.pong_timeout() == SECOND_NS
    assert detector.was_late(due=100, now=101 + SECOND_NS // 2)
    assert detector.pong_timeout() == 2 * SECOND_NS
    detector.on_pong()
    assert detector.pong_timeout() == SECOND_NS


# -- One suspicion ---------------------------------------------------------------------------------


def test_timeout_shrinks_logarithmically_with_confirmations() -> None:
    suspicion = Suspicion(0, shortest=4, longest=24, needed=3, asked=[B, C, D, X])
    seen = [suspicion.timeout()]

    for by in (B, B, C, D, X):
        suspicion.confirm(by)
        seen.append(suspicion.timeout())

    # 24 - 20 * log(n + 1) / log(4) for n = 0, 1, 1, 2, 3; further confirmations have no effect.
    assert seen == [24, 14, 14, 8, 4, 4]


def test_timeout_is_the_minimum_without_witnesses() -> None:
    assert Suspicion(0, shortest=4, longest=24, needed=3, asked=[]).timeout() == 4


def test_required_confirmations_are_capped_by_the_number_of_witnesses() -> None:
    suspicion = Suspicion(0, shortest=4, longest=24, needed=3, asked=[B, C])
    suspicion.confirm(B)
    assert suspicion.timeout() == 24 - round(20 * log(2) / log(3))
    suspicion.release(C)
    assert suspicion.timeout() == 4


def test_only_queried_witnesses_count() -> None:
    suspicion = Suspicion(0, shortest=4, longest=24, needed=3, asked=[B])
    suspicion.confirm(C)
    assert suspicion.timeout() == 24
    suspicion.confirm(B)
    assert not suspicion.vouch(C)
    assert suspicion.timeout() == 4
    assert suspicion.vouch(B)
    assert not suspicion.vouch(B)
    assert suspicion.timeout() == 24


names = st.sampled_from([Atom(f"n{index}@h") for index in range(8)])
reports_strategy = st.lists(st.tuples(st.sampled_from(["confirm", "vouch", "release"]), names))


@pytest.mark.thorough
@given(st.integers(1, 100), st.integers(1, 10), st.integers(0, 5), st.sets(names), reports_strategy)
def test_timeout_stays_between_its_minimum_and_maximum(
    shortest: int, factor: int, needed: int, asked: set[Atom], reports: list[tuple[str, Atom]]
) -> None:
    suspicion = Suspicion(0, shortest, shortest * factor, needed, asked)

    for what, by in reports:
        before, heard_by = suspicion.timeout(), set(suspicion.heard_by)
        getattr(suspicion, what)(by)
        after = suspicion.timeout()
        assert shortest <= after <= shortest * factor
        assert len(suspicion.confirmed) <= needed
        assert not suspicion.confirmed & suspicion.heard_by
        assert suspicion.confirmed | suspicion.heard_by <= suspicion.asked <= asked
        if by not in asked:
            assert after == before
        if what == "vouch":
            assert after >= before
        elif what == "confirm" or by not in suspicion.confirmed | heard_by:
            assert after <= before or heard_by == suspicion.heard_by


@pytest.mark.medium
@given(st.integers(1, 100), st.integers(1, 10), st.sets(names), st.sets(names))
def test_more_confirmations_never_extend_the_timeout(
    shortest: int, factor: int, some: set[Atom], more: set[Atom]
) -> None:
    asked = [Atom(f"n{index}@h") for index in range(8)]
    few, many = (Suspicion(0, shortest, shortest * factor, 3, asked) for _ in range(2))
    for by in some:
        few.confirm(by)
        many.confirm(by)
    for by in more:
        many.confirm(by)

    assert many.timeout() <= few.timeout()
    if len(some | more) >= 3:
        assert many.timeout() == shortest


# -- The detector ----------------------------------------------------------------------------------


def test_missed_ping_notifies_the_suspect_before_the_witnesses() -> None:
    detector = make_detector(suspicion=4 * SECOND_NS, max_multiplier=6)

    actions = detector.on_missed_ping(X, [B, X, C], now=10)

    assert actions == [
        Suspect(X, 24 * SECOND_NS),
        Tell(X, (SUSPECT, X)),
        Tell(B, (SUSPECT, X)),
        Tell(C, (SUSPECT, X)),
    ]
    assert detector.on_missed_ping(X, [B, C], now=20) == []
    # Only the first missed ping degrades local health.
    assert detector.deadline(X) == 10 + 2 * 24 * SECOND_NS


def test_suspicions_are_longer_in_larger_clusters() -> None:
    detector = make_detector(suspicion=4 * SECOND_NS, confirmations=0)

    (suspected, *_) = detector.on_missed_ping(
        X, [Atom(f"n{index}@h") for index in range(998)], now=0
    )

    assert suspected == Suspect(X, 12 * SECOND_NS)


def test_confirmed_suspect_is_declared_down_after_the_minimum_timeout() -> None:
    detector = make_detector(suspicion=4 * SECOND_NS, max_multiplier=6)
    detector.on_missed_ping(X, [B, C, D, X], now=0)
    detector.on_pong()

    assert detector.judge(X, 8 * SECOND_NS) == []
    for by in (B, C, D):
        assert detector.on_message(by, (SUSPECT, X), 5 * SECOND_NS) == []
    assert detector.judge(X, 4 * SECOND_NS - 1) == []
    assert detector.judge(X, 4 * SECOND_NS) == [Judge(X, "down", 4 * SECOND_NS, 3)]
    assert detector.judge(X, 99 * SECOND_NS) == []


def test_earlier_suspicions_confirm_unless_stale_or_unsolicited() -> None:
    detector = make_detector(suspicion=4 * SECOND_NS, max_multiplier=6, confirmations=3)

    assert detector.on_message(B, (SUSPECT, X), 0) == [Probe(X)]
    detector.on_message(C, (SUSPECT, X), 90 * SECOND_NS)
    detector.on_message(D, (SUSPECT, X), 90 * SECOND_NS)
    detector.on_missed_ping(X, [B, C, X], now=91 * SECOND_NS)

    # B's report is stale, and D was not queried.
    assert detector.suspects[X].confirmed == {C}


def test_remote_suspicions_are_bounded_and_cleared_when_resolved() -> None:
    detector = make_detector(confirmations=1)

    # The reporter is only notified if the suspect is alive.
    for end, then in ((detector.on_alive, [Tell(B, (ALIVE, X))]), (detector.on_disconnected, [])):
        detector.on_message(B, (SUSPECT, X), 0)
        assert detector.reporters_of(X) == [B]
        assert end(X, 1) == then
        assert detector.reporters_of(X) == []
        detector.on_missed_ping(X, [B, C], now=2)
        assert detector.suspects[X].confirmed == set()
        detector.on_alive(X, 3)
    detector.on_message(B, (SUSPECT, X), 0)
    detector.on_message(C, (SUSPECT, X), 0)
    assert list(detector._remote_suspicions[X]) == [C]
    for index in range(2000):
        detector.on_message(B, (SUSPECT, Atom(f"n{index}@h")), 0)
    assert len(detector._remote_suspicions) == 1024


def test_witness_probes_the_suspect_and_reports_its_response() -> None:
    detector = make_detector()

    assert detector.on_message(B, (SUSPECT, X), 0) == [Probe(X)]
    assert detector.on_message(C, (SUSPECT, X), 0) == [Probe(X)]
    assert detector.suspects == {}
    assert detector.on_alive(X, 1) == [Tell(B, (ALIVE, X)), Tell(C, (ALIVE, X))]
    assert detector.on_alive(X, 2) == []


def test_witness_without_a_connection_to_the_suspect_is_released() -> None:
    detector, other = make_detector(), make_detector()
    detector.introduction, other.introduction = b"a", b"b"
    other.node = B

    _, _, asked = detector.on_missed_ping(X, [B], now=0, among=5)
    assert asked == Tell(B, (SUSPECT, X, b"a"))
    # A witness that isn't connected to the suspect responds with `stranger`.
    [stranger] = other.on_message(A, asked.message, 0, knows=False)
    assert stranger == Tell(A, (STRANGER, X))
    assert detector.suspects[X].timeout() == 24 * SECOND_NS
    assert detector.on_message(B, stranger.message, 0) == []
    assert detector.suspects[X].timeout() == 4 * SECOND_NS
    assert detector.on_message(B, (STRANGER, D), 0) == []


def test_query_about_a_current_or_recent_suspect_is_confirmed() -> None:
    detector = make_detector(suspicion=4 * SECOND_NS, max_multiplier=6)
    question = (SUSPECT, X, b"b")

    detector.on_missed_ping(X, [C], now=0)
    assert detector.on_message(B, question, 1) == [Tell(B, (SUSPECT, X))]
    assert detector.on_message(C, question, 1) == []  # C was already queried
    assert detector.on_message(B, (SUSPECT, X), 1) == []  # not a query
    [judged] = detector.judge(X, 60 * SECOND_NS)
    assert judged == Judge(X, "down", 60 * SECOND_NS, 1)
    assert detector.on_message(B, question, 61 * SECOND_NS, knows=False) == [Tell(B, (SUSPECT, X))]
    # The outcome is discarded when it expires or the node responds again.
    assert detector.on_message(B, question, 200 * SECOND_NS, knows=False) == [
        Tell(B, (STRANGER, X))
    ]
    detector.on_missed_ping(X, [], now=200 * SECOND_NS)
    detector.judge(X, 300 * SECOND_NS)
    detector.on_alive(X, 301 * SECOND_NS)
    assert detector.on_message(B, question, 302 * SECOND_NS) == [Probe(X)]


def test_history_of_nodes_declared_down_is_bounded() -> None:
    detector = make_detector()
    for index in range(1100):
        name = Atom(f"n{index}@h")
        detector.on_missed_ping(name, [], now=0)
        detector.judge(name, 900 * SECOND_NS)

    assert len(detector._declared_down) == 1024
    assert Atom("n1099@h") in detector._declared_down


def test_witness_that_reaches_the_suspect_degrades_local_health() -> None:
    detector = make_detector(suspicion=4 * SECOND_NS, max_multiplier=6)
    detector.on_missed_ping(X, [B, C, D, X], now=0)
    detector.on_pong()
    detector.on_message(B, (SUSPECT, X), 1)

    assert detector.on_message(C, (ALIVE, X), 2) == []
    assert detector.on_message(C, (ALIVE, X), 3) == []

    assert detector.deadline(X) == 2 * 24 * SECOND_NS
    assert detector.on_alive(X, SECOND_NS) == [Judge(X, "alive", SECOND_NS, 1)]


def test_suspect_refutes_with_a_ping_and_degrades_its_health() -> None:
    detector = make_detector()

    assert detector.on_message(B, (SUSPECT, A), 0) == [Probe(B)]
    assert detector.health.score == 1


def test_disconnected_suspect_is_reported_as_gone() -> None:
    detector = make_detector()
    detector.on_missed_ping(X, [B], now=0)

    assert detector.on_disconnected(X, 5) == [Judge(X, "gone", 5, 0)]
    assert detector.on_disconnected(X, 6) == []


@pytest.mark.thorough
@pytest.mark.parametrize(
    "invalid", [(), ("suspect",), ("suspect", b"x"), (SUSPECT, 1, 2), (ALIVE, 3), 7, []]
)
def test_invalid_message_is_ignored(invalid: Any) -> None:
    detector = make_detector()

    assert detector.on_message(B, invalid, 0) == []
    assert detector.on_message(B, (ALIVE, X), 0) == []
    assert detector.health.score == 0


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("suspicion", 0),
        ("max_multiplier", 0),
        ("confirmations", -1),
        ("witnesses", -1),
        ("max_health_multiplier", 0),
        ("lag_tolerance", 0),
    ],
)
def test_setting_out_of_range_is_rejected(name: str, value: int) -> None:
    with pytest.raises(ValueError, match=f"DetectionConfig.{name} is {value}"):
        DetectionConfig(**{name: value})
