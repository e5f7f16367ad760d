# SPDX-License-Identifier: Apache-2.0
"""Messages that a peer refuses wait by themselves, and the others go on."""

from __future__ import annotations

from typing import Any

from heliograph.partisan.protocol import (
    DeliveryConfig,
    IncomingStream,
    ProtocolConfig,
    Verdict,
    inputs,
)
from heliograph.partisan.protocol.core import NAMES, REFUSED
from heliograph.partisan.protocol.effects import Refused, Transmit
from heliograph.partisan.protocol.heliograph_marks import has_per_name_stream, sender_retries
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire.messages import UNDEFINED, Ack, Clock, Forward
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


def sending(*names: Atom, **delivery: Any) -> tuple[CoreDriver, int, int]:
    """Return a node that has sent a message to each name, a connection, and the first's number."""
    config = ProtocolConfig(delivery=DeliveryConfig(**delivery))
    node = CoreDriver(members=make_members(S1, S2), config=config)
    node.connect_all(N2)
    number = node.accept(N2)
    send(node, *names)
    return node, number, next(node.core.delivery.streams()).base + 1


def send(node: CoreDriver, *names: Atom) -> None:
    for at, name in enumerate(names):
        node.handle(inputs.Send(N2, name, at, ack=True, size=10))


def refuse(node: CoreDriver, connection: int, number: int) -> list[Any]:
    return node.receive(connection, Forward(NAMES, (REFUSED, number)))


def acknowledge(node: CoreDriver, connection: int, number: int) -> list[Any]:
    return node.receive(connection, Ack(Clock(UNDEFINED, ((N1, number),))))


def sent(effects: list[Any]) -> list[list[Any]]:
    return [[payload for _, payload in each.messages] for each in of_type(Transmit, effects)]


def test_others_are_sent_again_and_the_first_refused_one_is_tried() -> None:
    node, connection, first = sending(OTHERS, JOBS, OTHERS, JOBS)

    effects = refuse(node, connection, first + 1)  # which acknowledges the first

    assert of_type(Refused, effects) == [Refused(N2, UNDEFINED, [JOBS], 0)]
    assert sent(effects) == [[(OTHERS, 2)], [(JOBS, 1)]]
    assert refuse(node, connection, first + 1) == []  # it came twice
    (_, apart) = node.core.delivery.streams()
    assert has_per_name_stream(apart.base)
    assert sender_retries(apart.base)

    # The peer still has no such name: the first is tried again after an interval.
    assert refuse(node, connection, apart.base + 1) == []
    assert sent(node.fire("retransmit", after=10**9)) == [[(OTHERS, 2)], [(JOBS, 1)]]
    assert apart.resend(node.now) == [(apart.base + 1, (JOBS, 1))]

    # Once that is taken, the rest follows, and then the name is one like others.
    assert sent(acknowledge(node, connection, apart.base + 1)) == [[(JOBS, 3)]]
    assert acknowledge(node, connection, apart.base + 2) == []
    shared = node.core.delivery.outgoing(N2, UNDEFINED, 0)
    assert not shared.apart
    acknowledge(node, connection, shared.base + 1)
    send(node, JOBS, JOBS)
    refuse(node, connection, shared.base + 2)
    assert shared.apart == {JOBS: apart}  # it is used again
    assert len([*node.core.delivery.streams()]) == 2


def test_more_for_a_name_joins_what_waits() -> None:
    node, connection, first = sending(JOBS, OTHERS)
    refuse(node, connection, first)
    shared, apart = node.core.delivery.streams()
    send(node, JOBS)  # from a driver that did not look
    refuse(node, connection, shared.base + 1 + 1)
    assert [payload for _, payload in apart.unacknowledged()] == [(JOBS, 0), (JOBS, 0)]
    assert len(shared) == 0


def test_too_many_names_lose_what_is_refused() -> None:
    node, connection, first = sending(JOBS, OTHERS, names_apart=0)
    effects = refuse(node, connection, first)
    assert of_type(Refused, effects) == [Refused(N2, UNDEFINED, [], 1)]
    assert sent(effects) == [[(OTHERS, 1)]]


def test_refused_messages_are_dropped_on_leave_or_resent_after_a_restart() -> None:
    node, connection, first = sending(JOBS)
    refuse(node, connection, first)
    _, apart = node.core.delivery.streams()
    assert node.core.delivery.met(N2, 5)
    assert not apart.refused
    assert has_per_name_stream(apart.base)
    assert node.core.delivery.forget(N2) == {UNDEFINED: [(JOBS, 0)]}
    assert [*node.core.delivery.streams()] == []


def test_without_a_connection_it_waits() -> None:
    node, connection, first = sending(JOBS, JOBS)
    refuse(node, connection, first)
    _, apart = node.core.delivery.streams()
    for number, each in [*node.core.connections.items()]:
        if each.dialled:
            node.handle(inputs.Disconnected(number))
    assert of_type(Transmit, acknowledge(node, connection, apart.base + 1)) == []
    assert len(apart) == 1


def test_messages_that_were_never_sent_wait_with_the_refused_one() -> None:
    node, connection, first = sending(JOBS)
    for number, each in [*node.core.connections.items()]:
        if each.dialled:
            node.handle(inputs.Disconnected(number))
    send(node, JOBS, OTHERS)

    refuse(node, connection, first)

    shared, apart = node.core.delivery.streams()
    assert [payload for _, payload in apart.unacknowledged()] == [(JOBS, 0), (JOBS, 0)]
    assert [payload for _, payload in shared.unacknowledged()] == [(OTHERS, 1)]


def test_a_refusal_of_what_was_never_sent_is_ignored() -> None:
    node, connection, first = sending(JOBS)

    assert refuse(node, connection, first + 7) == []


def test_a_receiver_takes_nothing_behind_what_it_refused() -> None:
    config = DeliveryConfig()
    for apart in (False, True):
        base = make_identity(1).stream(1, apart=apart)
        stream: IncomingStream[int] = IncomingStream(N1, UNDEFINED, base, config)
        assert stream.accept(base + 2, 2) is Verdict.HELD
        assert stream.upcoming is None
        stream.refuse()
        assert stream.held == 0
        assert stream.accept(base + 2, 2) is Verdict.REFUSED
        assert stream.over is not apart
    # In a name's own stream it comes again, and all behind it.
    assert stream.accept(base + 1, 1) is Verdict.DELIVER
    assert stream.accept(base + 3, 3) is Verdict.HELD
    assert stream.accept(base + 2, 2) is Verdict.DELIVER
    assert stream.upcoming == 3
    assert stream.release() == 3
