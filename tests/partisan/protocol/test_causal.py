# SPDX-License-Identifier: Apache-2.0
"""Causal ordering with vector clocks, including timeouts and restarts."""

from __future__ import annotations

import random
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heliograph.partisan._protocol import causal
from heliograph.partisan._protocol.causal import CausalConfig, CausalOrder
from heliograph.partisan.wire import Atom, decode, encode
from heliograph.partisan.wire._messages import Causal, parse_payload

SECOND = 1_000_000_000
A, B, C = Atom("a"), Atom("b"), Atom("c")
LABEL, SINK = Atom("label"), Atom("sink")


def make_order(node: Atom, **options: Any) -> CausalOrder:
    return CausalOrder(node, LABEL, CausalConfig(**options))


def contents(messages: list[Causal]) -> list[Any]:
    return [message.message for message in messages]


def test_each_message_depends_on_its_predecessor() -> None:
    sender = make_order(A)

    first, second = sender.emit(B, SINK, 1), sender.emit(B, SINK, 2)

    assert first == Causal(LABEL, B, SINK, [], ((A, 1),), 1)
    assert second == Causal(LABEL, B, SINK, [(B, [(A, 1)])], ((A, 2),), 2)
    assert parse_payload(decode(encode(second.term()))) == second


def test_early_message_is_held_back() -> None:
    sender, receiver = make_order(A), make_order(B)
    first, second, third = (sender.emit(B, SINK, number) for number in (1, 2, 3))

    assert receiver.received(third, 0) == []
    assert receiver.received(second, 0) == []
    assert contents(receiver.received(first, 0)) == [1, 2, 3]
    assert (receiver.statistics.held, len(receiver)) == (2, 0)


def test_dependency_through_a_third_node_is_awaited() -> None:
    a, b, c = make_order(A), make_order(B), make_order(C)
    cause = a.emit(C, SINK, "cause")
    b.received(a.emit(B, SINK, "go"), 0)
    effect = b.emit(C, SINK, "effect")

    assert c.received(effect, 0) == []
    assert contents(c.received(cause, 0)) == ["cause", "effect"]


def test_overdue_messages_are_forced_in_causal_order() -> None:
    sender, receiver = make_order(A), make_order(B)
    _, second, third = (sender.emit(B, SINK, number) for number in (1, 2, 3))
    receiver.received(third, 0)
    receiver.received(second, SECOND)

    assert receiver.due(29 * SECOND) == []
    assert contents(receiver.due(30 * SECOND)) == [2, 3]
    assert receiver.statistics.forced == 1


def test_pending_messages_are_bounded() -> None:
    sender, receiver = make_order(A), make_order(B, max_pending=2)
    messages = [sender.emit(B, SINK, number) for number in range(6)]

    delivered = [ready for message in messages[3:] for ready in receiver.received(message, 0)]

    assert contents(delivered) == [3, 4, 5]
    assert len(receiver) == 0


def test_backlog_of_one_sender_does_not_slow_down_another(monkeypatch: pytest.MonkeyPatch) -> None:
    sender, other_sender, receiver = make_order(A), make_order(C), make_order(B)
    _lost, *backlog = (sender.emit(B, SINK, number) for number in range(1_000))
    for message in backlog:
        assert receiver.received(message, 0) == []
    compare_clocks = Mock(wraps=causal._has_reached)
    monkeypatch.setattr(causal, "_has_reached", compare_clocks)

    assert contents(receiver.received(other_sender.emit(B, SINK, "unrelated"), 0)) == ["unrelated"]
    assert compare_clocks.call_count < 10


def test_message_to_a_forgotten_receiver_has_no_dependencies() -> None:
    sender = make_order(A)
    sender.emit(B, SINK, 1)
    sender.forget(B)
    sender.forget(C)

    assert contents(make_order(B).received(sender.emit(B, SINK, 2), 0)) == [2]


def test_restarted_sender_does_not_reuse_its_counts() -> None:
    receiver = make_order(B)
    receiver.received(make_order(A).emit(B, SINK, "before", timestamp=1_000), 0)
    restarted = make_order(A)
    first, second = (restarted.emit(B, SINK, number, timestamp=2_000) for number in (1, 2))

    assert receiver.received(second, 0) == []
    assert contents(receiver.received(first, 0)) == [1, 2]


def test_baseline_only_covers_the_messages_that_are_not_resent() -> None:
    sender, restarted = make_order(A), make_order(B)
    _, second, third = (sender.emit(B, SINK, number) for number in (1, 2, 3))
    baseline = sender.baseline(B, SINK, [second, third])

    assert restarted.received_baseline(baseline) == []
    assert restarted.received(third, 0) == []
    assert contents(restarted.received(second, 0)) == [2, 3]


def test_baseline_covers_earlier_messages_of_other_senders() -> None:
    a, c, restarted = make_order(A), make_order(C), make_order(B)
    c.emit(B, SINK, "received by the previous incarnation")
    a.received(c.emit(A, SINK, "go"), 0)

    restarted.received_baseline(a.baseline(B, SINK, []))

    assert contents(restarted.received(a.emit(B, SINK, "new"), 0)) == ["new"]


def test_baseline_does_not_cover_a_sender_that_has_sent_its_own() -> None:
    a, b, c = make_order(A), make_order(B), make_order(C)
    c.received_baseline(a.baseline(C, SINK, [], timestamp=1))
    question = a.emit(C, SINK, "question")
    b.received(a.emit(B, SINK, "question"), 0)

    c.received_baseline(b.baseline(C, SINK, []))

    assert c.received(b.emit(C, SINK, "answer"), 0) == []
    assert contents(c.received(question, 0)) == ["question", "answer"]


@pytest.mark.parametrize(("reconnecting", "expected"), [({A}, []), (set(), ["answer"])])
def test_baseline_only_covers_a_present_sender_that_may_send_none(
    reconnecting: set[Atom], expected: list[str]
) -> None:
    a, b, restarted = make_order(A), make_order(B), make_order(C)
    a.emit(C, SINK, "question")
    b.received(a.emit(B, SINK, "question"), 0)
    b.receiver_down(C)

    restarted.received_baseline(b.baseline(C, SINK, [], {A}, 1, reconnecting))

    assert contents(restarted.received(b.emit(C, SINK, "answer"), 0)) == expected


def test_baseline_applies_only_to_its_receiver() -> None:
    a, b, c = make_order(A), make_order(B), make_order(C)
    _, to_c, _, to_b = (a.emit(node, SINK, node) for node in (C, C, B, B))
    b.received(to_b, 0)
    bystander = make_order(Atom("d"))
    baseline = Causal(LABEL, B, SINK, [], ((A, 3),), (A, []))

    assert b.received_baseline(baseline) == [to_b]
    bystander.received_baseline(baseline)
    c.received(bystander.emit(C, SINK, "hello"), 0)
    assert c.received(to_c, 0) == []


def test_malformed_baseline_releases_nothing() -> None:
    a, b = make_order(A), make_order(B)
    _, second = a.emit(B, SINK, 1), a.emit(B, SINK, 2)
    b.received(second, 0)

    assert b.received_baseline(Causal(LABEL, B, SINK, [], ((A, 1),), [])) == []


def test_baseline_covers_what_a_held_message_reveals_about_an_absent_sender() -> None:
    a, b, restarted = make_order(A), make_order(B), make_order(C)
    first, _, second = (a.emit(node, SINK, 0) for node in (B, C, B))
    b.received(second, 0)

    restarted.received_baseline(b.baseline(C, SINK, []))
    b.received(first, 0)

    assert contents(restarted.received(b.emit(C, SINK, "new"), 0)) == ["new"]


def test_baseline_covers_a_message_that_was_read_before_an_earlier_one() -> None:
    sender, restarted = make_order(A), make_order(B)
    unread, _ = (sender.emit(B, SINK, number, timestamp=10) for number in (1, 2))
    baseline = sender.baseline(B, SINK, [unread])

    restarted.received_baseline(parse_payload(decode(encode(baseline.term()))))

    assert restarted.received(sender.emit(B, SINK, 3), 0) == []
    assert contents(restarted.received(unread, 0)) == [1, 3]


def test_timeout_does_not_force_an_unrelated_newer_message() -> None:
    a, b, c = make_order(A), make_order(B), make_order(C)
    for sender in (a, a, b):
        sender.emit(C, SINK, "lost")
    c.received(a.emit(C, SINK, "older"), 0)
    c.received(b.emit(C, SINK, "newer"), SECOND)

    assert contents(c.due(30 * SECOND)) == ["older"]
    assert c.next_due() == 31 * SECOND


def test_receiver_without_earlier_messages_needs_no_baseline() -> None:
    sender = make_order(A)

    assert sender.baseline(B, SINK, [sender.emit(B, SINK, 1)]) is None


def test_order_buffer_evicts_the_oldest_receivers() -> None:
    sender = make_order(A, max_destinations=2)
    for number in range(5):
        sender.emit(Atom(f"n{number}"), SINK, 1)

    last = sender.emit(B, SINK, 1)

    assert last.order == [(Atom(f"n{number}"), [(A, number + 1)]) for number in (3, 4)]


@pytest.mark.parametrize(
    "order_buffer",
    [
        [1],
        [(1, [])],
        [(B, [(A, b"x")])],
        [(B, [(1, 1)])],
        [(B, 7)],
        [(Atom(f"n{n}"), []) for n in range(4)],
    ],
    ids=["number", "node", "count", "name", "no counts", "many"],
)
def test_malformed_order_buffer_is_counted_and_dropped(order_buffer: list[Any]) -> None:
    receiver = make_order(B, max_clock_entries=3)

    assert receiver.received(Causal(LABEL, B, SINK, order_buffer, (), 1), 0) == []
    assert receiver.statistics.malformed == 1


def test_message_with_an_oversized_clock_is_dropped() -> None:
    receiver = make_order(B, max_clock_entries=1)

    assert receiver.received(Causal(LABEL, B, SINK, [], ((A, 1), (C, 1)), 1), 0) == []


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(seed=st.integers(0, 100_000))
def test_causal_order_holds_for_any_arrival_order(seed: int) -> None:
    rng = random.Random(seed)
    names = [Atom(f"n{number}") for number in range(4)]
    orders = {name: make_order(name) for name in names}
    past: dict[Atom, set[tuple[Atom, int]]] = {name: set() for name in names}
    causes: dict[tuple[Atom, int], set[tuple[Atom, int]]] = {}
    delivered: dict[Atom, list[tuple[Atom, int]]] = {name: [] for name in names}
    in_flight: list[Causal] = []
    for number in range(40):
        sender, receiver = rng.sample(names, 2)
        key = (receiver, number)
        causes[key] = set(past[sender])
        past[sender].add(key)
        in_flight.append(orders[sender].emit(receiver, SINK, number))
        while in_flight and rng.random() < 0.6:
            message = in_flight.pop(rng.randrange(len(in_flight)))
            for ready in orders[message.node].received(message, 0):
                delivered_key = (ready.node, ready.message)
                delivered[ready.node].append(delivered_key)
                past[ready.node] |= causes[delivered_key] | {delivered_key}
    for message in in_flight:
        for ready in orders[message.node].received(message, 0):
            delivered[ready.node].append((ready.node, ready.message))

    assert sum(map(len, delivered.values())) == 40
    for name, keys in delivered.items():
        for index, key in enumerate(keys):
            assert {(node, number) for node, number in causes[key] if node == name} <= set(
                keys[:index]
            )
    assert all(not order.statistics.forced for order in orders.values())
