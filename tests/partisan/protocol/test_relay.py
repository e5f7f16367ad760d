# SPDX-License-Identifier: Apache-2.0
"""Forwarding and deduplication of relayed messages."""

from __future__ import annotations

import random
from typing import Any

import pytest

from heliograph.partisan._protocol.relay import Delivered, Passed, RelayConfig, Relays, Sent
from heliograph.partisan.wire import Atom, decode, encode
from heliograph.partisan.wire._messages import Forward, Relay, parse
from heliograph.partisan.wire._refs import Target, target

SECOND = 1_000_000_000
A, B, C, D = (Atom(name) for name in "abcd")
SINK = Atom("sink")
FRAME = Forward(SINK, b"x").term()


def make_relays(name: Atom = A, **options: Any) -> Relays:
    return Relays(name, random=random.Random(1), config=RelayConfig(**options))


def test_message_is_sent_to_all_given_neighbors() -> None:
    step = make_relays().send(D, SINK, b"x", [B, C], 0)

    assert isinstance(step, Passed)
    assert step.to == (B, C)
    assert (step.relay.node, step.relay.ttl) == (D, 4)
    assert parse(decode(encode(step.relay.term()))) == step.relay
    match step.relay.message:
        case ("forward_message", "sink", ("$partisan_padded", bytes(), b"x")):
            pass
        case other:
            pytest.fail(str(other))


def test_identical_messages_are_both_forwarded() -> None:
    sender, middle = make_relays(), make_relays(B)

    steps = [sender.send(D, SINK, b"x", [B], 0) for _ in range(2)]

    passed = [
        middle.received(A, D, step.relay.message, step.relay.ttl, (), [C], 0)
        for step in steps
        if isinstance(step, Passed)
    ]
    assert len(passed) == 2
    assert all(isinstance(step, Passed) for step in passed)


def test_nonce_can_go_in_the_process_reference() -> None:
    """The payload then arrives unchanged, even through Erlang nodes that don't strip padding."""
    sender, middle = make_relays(), make_relays(B)
    node = Atom("d@127.0.0.1")

    steps = [sender.send(node, SINK, b"x", [B], 0, by_reference=True) for _ in range(2)]

    messages = [step.relay.message for step in steps if isinstance(step, Passed)]
    assert messages[0] != messages[1]
    for message in messages:
        assert isinstance(middle.received(A, node, message, 4, (), [C], 0), Passed)
        match message:
            case ("forward_message", bytes(reference), b"x"):
                assert reference.startswith(b"partisan:name:d@127.0.0.1:sink\x19")
                assert target(reference) == Target("name", "sink")
            case other:
                pytest.fail(str(other))


@pytest.mark.parametrize(("node", "name"), [("d", "orders:eu"), ("d", "a\x19b"), ("d@::1", "sink")])
def test_destination_with_a_uri_delimiter_is_not_truncated(node: str, name: str) -> None:
    step = make_relays().send(Atom(node), Atom(name), b"x", [B], 0, by_reference=True)

    assert isinstance(step, Passed)
    frame = parse(step.relay.message)
    assert isinstance(frame, Forward)
    assert target(frame.to) == Target("name", name)


def test_non_process_destination_gets_no_reference() -> None:
    step = make_relays().send(D, 7, b"x", [B], 0, by_reference=True)

    assert isinstance(step, Passed)
    match step.relay.message:
        case ("forward_message", 7, ("$partisan_padded", bytes(), b"x")):
            pass
        case other:
            pytest.fail(str(other))


def test_node_without_neighbors_cannot_relay() -> None:
    isolated = make_relays()

    assert isolated.send(D, SINK, b"x", [], 0) is None
    assert isolated.statistics.expired == 1


def test_relayed_message_is_delivered_sent_or_forwarded() -> None:
    assert make_relays(D).received(B, D, FRAME, 0, (), [], 0) == Delivered(FRAME)
    assert make_relays().received(B, D, FRAME, 0, {D}, [C], 0) == Sent(D, FRAME)
    assert make_relays().received(B, D, FRAME, 2, {B, C}, [B, C], 0) == Passed(
        (C,), Relay(D, FRAME, 1)
    )


def test_relayed_message_expires() -> None:
    middle = make_relays()

    assert middle.received(B, D, FRAME, 0, (), [C], 0) is None
    assert middle.statistics.expired == 1


@pytest.mark.parametrize("ttl", [0, 3])
def test_copy_that_reaches_a_leaf_is_not_counted_as_dropped(ttl: int) -> None:
    leaf = make_relays()

    assert leaf.received(B, D, FRAME, ttl, {B}, [B], 0) is None
    assert leaf.statistics.expired == 0


def test_relayed_message_is_forwarded_once() -> None:
    middle = make_relays()
    middle.received(B, D, FRAME, 3, (), [C], 0)

    assert middle.received(C, D, FRAME, 2, (), [B], SECOND) is None
    assert middle.statistics.duplicates == 1
    assert middle.received(B, D, FRAME, 3, (), [C], 10 * SECOND) is not None


def test_message_that_returns_to_its_sender_is_dropped() -> None:
    sender = make_relays()
    step = sender.send(D, SINK, b"x", [B], 0)

    assert isinstance(step, Passed)
    assert sender.received(B, D, step.relay.message, 3, (), [C], 0) is None


@pytest.mark.parametrize("ttl", [-1, 65])
def test_message_with_an_invalid_ttl_is_counted_and_dropped(ttl: int) -> None:
    middle = make_relays()

    assert middle.received(B, D, FRAME, ttl, (), [C], 0) is None
    assert middle.statistics.malformed == 1


def test_deduplication_cache_is_bounded() -> None:
    middle = make_relays(dedup_cache_size=2)
    for number in range(5):
        middle.received(B, D, Forward(SINK, number).term(), 3, (), [C], 0)

    assert len(middle._seen) == 2


def test_repeated_message_from_an_erlang_node_is_not_suppressed_forever() -> None:
    """Erlang nodes add no nonce, so their periodic messages look like duplicates."""
    receiver = make_relays(D)

    steps = [receiver.received(B, D, FRAME, 0, (), [], second * SECOND) for second in (0, 3, 6)]

    assert steps == [Delivered(FRAME), None, Delivered(FRAME)]


def test_copy_with_more_hops_left_is_forwarded_again() -> None:
    middle = make_relays()
    assert middle.received(B, D, FRAME, 0, (), [C], 0) is None  # it took a detour

    assert middle.received(B, D, FRAME, 2, (), [C], 0) == Passed((C,), Relay(D, FRAME, 1))
    assert middle.received(B, D, FRAME, 2, (), [C], 0) is None


def test_copy_with_more_hops_left_is_not_delivered_again() -> None:
    receiver = make_relays(D)
    last_hop = make_relays()

    assert receiver.received(B, D, FRAME, 0, (), [], 0) == Delivered(FRAME)
    assert receiver.received(C, D, FRAME, 2, (), [], 0) is None
    assert last_hop.received(B, D, FRAME, 0, {D}, [], 0) == Sent(D, FRAME)
    assert last_hop.received(C, D, FRAME, 2, {D}, [], 0) is None


def test_deduplication_does_not_retain_payloads() -> None:
    middle = make_relays()

    middle.received(B, D, Forward(SINK, bytes(1_000_000)).term(), 3, (), [C], 0)

    assert sum(map(len, middle._seen)) < 100


def test_ttl_above_the_limit_is_lowered_to_it() -> None:
    step = make_relays().send(D, SINK, b"x", [B], 0, ttl=1_000)

    assert isinstance(
        make_relays(B).received(A, D, step.relay.message, step.relay.ttl, (), [C], 0), Passed
    )
