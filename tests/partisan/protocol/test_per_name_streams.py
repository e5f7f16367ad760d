# SPDX-License-Identifier: Apache-2.0
"""Refused messages move to a per-name stream, so that they don't block the others."""

from __future__ import annotations

from typing import Any

from heliograph.partisan._protocol import ProtocolConfig, inputs
from heliograph.partisan._protocol.acknowledged_messages import (
    DeliveryConfig,
    IncomingStream,
    Verdict,
)
from heliograph.partisan._protocol.base_core import NAMES, REFUSED
from heliograph.partisan._protocol.effects import Refused, Transmit, Undelivered
from heliograph.partisan._protocol.heliograph_marks import has_per_name_stream
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import UNDEFINED, Ack, Clock, Forward
from tests.partisan.protocol.support import (
    N1,
    N2,
    S1,
    S2,
    CoreDriver,
    make_identity,
    make_members,
    of_type,
)

JOBS, OTHERS = Atom("jobs"), Atom("others")


def start_sender(*names: Atom, **delivery: Any) -> tuple[CoreDriver, int, int]:
    """Send to each name. Return the node, an incoming connection and the first message number."""
    config = ProtocolConfig(delivery=DeliveryConfig(**delivery))
    node = CoreDriver(members=make_members(S1, S2), config=config)
    node.connect_all(N2)
    number = node.accept(N2)
    send(node, *names)
    return node, number, next(node.core.delivery.streams()).base + 1


def send(node: CoreDriver, *names: Atom) -> None:
    for index, name in enumerate(names):
        node.handle(inputs.Send(N2, name, index, ack=True, size=10))


def refuse(node: CoreDriver, connection: int, number: int) -> list[Any]:
    return node.receive(connection, Forward(NAMES, (REFUSED, number)))


def acknowledge(node: CoreDriver, connection: int, number: int) -> list[Any]:
    return node.receive(connection, Ack(Clock(UNDEFINED, ((N1, number),))))


def transmitted(effects: list[Any]) -> list[list[Any]]:
    return [[payload for _, payload in effect.messages] for effect in of_type(Transmit, effects)]


def test_refused_name_uses_a_per_name_stream_until_it_drains() -> None:
    node, connection, first = start_sender(OTHERS, JOBS, OTHERS, JOBS)

    effects = refuse(node, connection, first + 1)  # which acknowledges the first

    assert of_type(Refused, effects) == [Refused(N2, UNDEFINED, [JOBS], 0)]
    assert transmitted(effects) == [[(OTHERS, 2)], [(JOBS, 1)]]
    assert refuse(node, connection, first + 1) == []  # a duplicate refusal
    (_, apart) = node.core.delivery.streams()
    assert has_per_name_stream(apart.base)

    # The name is still unregistered, so only its first message is retransmitted.
    assert refuse(node, connection, apart.base + 1) == []
    assert transmitted(node.fire("retransmit", after=10**9)) == [[(OTHERS, 2)], [(JOBS, 1)]]
    assert apart.resend(node.now) == [(apart.base + 1, (JOBS, 1))]

    # Once the peer accepts it, the rest follows, and the name returns to the shared stream.
    assert transmitted(acknowledge(node, connection, apart.base + 1)) == [[(JOBS, 3)]]
    assert acknowledge(node, connection, apart.base + 2) == []
    shared = node.core.delivery.outgoing(N2, UNDEFINED, 0)
    assert not shared.per_name_streams
    acknowledge(node, connection, shared.base + 1)
    send(node, JOBS, JOBS)
    refuse(node, connection, shared.base + 2)
    assert shared.per_name_streams == {JOBS: apart}  # the idle stream is reused
    assert len([*node.core.delivery.streams()]) == 2


def test_second_refusal_appends_to_the_per_name_stream() -> None:
    node, connection, first = start_sender(JOBS, OTHERS)
    refuse(node, connection, first)
    shared, apart = node.core.delivery.streams()
    send(node, JOBS)  # `inputs.Send` always uses the shared stream
    refuse(node, connection, shared.base + 1 + 1)
    assert [payload for _, payload in apart.unacknowledged()] == [(JOBS, 0), (JOBS, 0)]
    assert len(shared) == 0


def test_refused_messages_are_dropped_beyond_the_limit_on_names() -> None:
    node, connection, first = start_sender(JOBS, OTHERS, max_per_name_streams=0)
    effects = refuse(node, connection, first)
    assert of_type(Refused, effects) == [Refused(N2, UNDEFINED, [], 1)]
    assert of_type(Undelivered, effects) == [
        Undelivered(N2, UNDEFINED, [(JOBS, 0)], "unknown_name")
    ]
    assert transmitted(effects) == [[(OTHERS, 1)]]


def test_refused_messages_are_dropped_on_leave_or_resent_after_a_restart() -> None:
    node, connection, first = start_sender(JOBS)
    refuse(node, connection, first)
    _, apart = node.core.delivery.streams()
    assert node.core.delivery.update_incarnation(N2, 5)
    assert not apart.refused
    assert has_per_name_stream(apart.base)
    assert node.core.delivery.forget(N2) == {UNDEFINED: [(JOBS, 0)]}
    assert [*node.core.delivery.streams()] == []


def test_per_name_stream_waits_for_a_connection() -> None:
    node, connection, first = start_sender(JOBS, JOBS)
    refuse(node, connection, first)
    _, apart = node.core.delivery.streams()
    for number, candidate in [*node.core.connections.items()]:
        if candidate.dialled:
            node.handle(inputs.Disconnected(number))
    assert of_type(Transmit, acknowledge(node, connection, apart.base + 1)) == []
    assert len(apart) == 1


def test_unsent_messages_also_move_to_the_per_name_stream() -> None:
    node, connection, first = start_sender(JOBS)
    for number, candidate in [*node.core.connections.items()]:
        if candidate.dialled:
            node.handle(inputs.Disconnected(number))
    send(node, JOBS, OTHERS)

    refuse(node, connection, first)

    shared, apart = node.core.delivery.streams()
    assert [payload for _, payload in apart.unacknowledged()] == [(JOBS, 0), (JOBS, 0)]
    assert [payload for _, payload in shared.unacknowledged()] == [(OTHERS, 1)]


def test_refusal_of_an_unknown_number_is_ignored() -> None:
    node, connection, first = start_sender(JOBS)

    assert refuse(node, connection, first + 7) == []


def test_receiver_rejects_messages_behind_a_refused_one() -> None:
    config = DeliveryConfig()
    for per_name in (False, True):
        base = make_identity(1).stream(1, per_name=per_name)
        stream: IncomingStream[int] = IncomingStream(N1, UNDEFINED, base, config)
        assert stream.accept(base + 2, 2) is Verdict.HELD
        assert stream.next_buffered is None
        stream.refuse()
        assert stream.held == 0
        assert stream.accept(base + 2, 2) is Verdict.REFUSED
        assert stream.closed is not per_name
    # A per-name stream resumes when the refused message is retransmitted.
    assert stream.accept(base + 1, 1) is Verdict.DELIVER
    assert stream.accept(base + 3, 3) is Verdict.HELD
    assert stream.accept(base + 2, 2) is Verdict.DELIVER
    assert stream.next_buffered == 3
    assert stream.release() == 3


def test_small_messages_to_a_full_inbox_are_limited_by_count() -> None:
    node, connection, first = start_sender(*[JOBS] * 2_000)
    refuse(node, connection, first)
    _, per_name_stream = node.core.delivery.streams()

    node.core.delivery.advance_per_name_stream(per_name_stream, 0)

    assert node.core.delivery.advance_per_name_stream(per_name_stream, 0) == []
    assert len(per_name_stream) - per_name_stream.unsent == 512
