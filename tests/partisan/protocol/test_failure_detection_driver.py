# SPDX-License-Identifier: Apache-2.0
"""Failure detection in a full mesh: suspicions, witnesses and disconnections."""

from __future__ import annotations

from heliograph.partisan._protocol import ProtocolConfig, inputs
from heliograph.partisan._protocol.effects import (
    CancelTimer,
    Hangup,
    Judged,
    SetTimer,
    Suspected,
    Write,
)
from heliograph.partisan._protocol.failure_detection import DETECTOR, DetectionConfig
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import Forward, Ping, Pong
from tests.partisan.protocol.support import (
    N1,
    N2,
    N3,
    S1,
    S2,
    S3,
    SECOND_NS,
    CoreDriver,
    make_members,
    of_type,
    written_messages,
)

CONFIG = ProtocolConfig(detection=DetectionConfig())
IDLE, TIMEOUT = CONFIG.idle_timeout, CONFIG.ping_timeout
SUSPECT, ALIVE = Atom("suspect"), Atom("alive")
HEALTH = inputs.TimerKey("health")


def start_node(run: int | None = 98) -> tuple[CoreDriver, dict[str, list[int]]]:
    """Return a node and its connections to n2 and n3. If `run` is None, n3 is an Erlang node."""
    node = CoreDriver(S1, make_members(S1, S2, S3), CONFIG)
    connections: dict[str, list[int]] = {}
    for peer, peer_run in ((N2, 99), (N3, run)):
        connections[peer] = [
            n for numbers in node.connect_all(peer, peer_run).values() for n in numbers
        ]
    return node, connections


def miss_pings(node: CoreDriver, connections: list[int]) -> None:
    """Let pings on all connections go unanswered."""
    for wait in (IDLE, node.core.detecting.detector.pong_timeout()):
        node.now += wait
        for number in connections:
            node.handle(inputs.Fired(inputs.TimerKey("keep_alive", number)))
            if of_type(Suspected, node.effects):
                return
    raise AssertionError("no peer was suspected")


def detector_messages(node: CoreDriver) -> list[tuple[int, Forward]]:
    return [
        (write.connection, write.message)
        for write in of_type(Write, node.effects)
        if isinstance(write.message, Forward) and write.message.to == DETECTOR
    ]


def test_missed_ping_is_reported_to_the_suspect_and_the_witness() -> None:
    node, connections = start_node()
    miss_pings(node, connections[N2])

    (suspected,) = of_type(Suspected, node.effects)
    assert suspected == Suspected(N2, 24 * SECOND_NS)
    told = detector_messages(node)
    assert [message.message for _, message in told] == [(SUSPECT, N2)] * 2
    assert told[0][0] in connections[N2]
    assert told[1][0] in connections[N3]
    timer = next(timer for timer in of_type(SetTimer, node.effects) if timer.key.kind == "suspect")
    # The missed ping has degraded local health, which doubles the timeout.
    assert timer.at == node.now + 2 * 24 * SECOND_NS


def test_erlang_node_receives_no_detector_messages() -> None:
    node, connections = start_node(run=None)
    miss_pings(node, connections[N3])
    assert detector_messages(node)[0][0] in connections[N2]
    assert len(detector_messages(node)) == 1


def test_suspect_is_disconnected_when_the_suspicion_expires() -> None:
    node, connections = start_node()
    miss_pings(node, connections[N2])
    node.receive(node.accept(N3), Forward(DETECTOR, (SUSPECT, N2)))
    node.handle(inputs.Fired(HEALTH))
    deadline = node.core.detecting.detector.deadline(N2)
    node.now = deadline
    node.fire("suspect", str(N2))

    (judged,) = of_type(Judged, node.effects)
    assert (judged.peer, judged.outcome) == (N2, "down")
    assert {hangup.connection for hangup in of_type(Hangup, node.effects)} == set(connections[N2])
    assert {hangup.reason for hangup in of_type(Hangup, node.effects)} == {"timeout"}


def test_any_data_from_the_suspect_ends_the_suspicion() -> None:
    node, connections = start_node()
    miss_pings(node, connections[N2])
    ping = next(m for m in written_messages(node.effects) if isinstance(m, Ping))
    node.receive(connections[N2][0], Pong(N2, ping.id, ping.timestamp))

    (judged,) = of_type(Judged, node.effects)
    assert judged.outcome == "alive"
    assert CancelTimer(inputs.TimerKey("suspect", N2)) in node.effects
    assert node.fire("suspect", str(N2)) == []


def test_activity_seen_by_the_driver_ends_the_suspicion() -> None:
    node, connections = start_node()
    miss_pings(node, connections[N2])
    node.core.connections[connections[N2][0]].touched = node.now + 1
    node.fire("suspect", str(N2), after=2)

    (judged,) = of_type(Judged, node.effects)
    assert judged.outcome == "alive"


def test_single_idle_connection_times_out_without_a_suspicion() -> None:
    node, connections = start_node()
    first, *others = connections[N2]
    for wait in (IDLE, TIMEOUT, TIMEOUT):
        node.now += wait
        for number in others:
            node.core.connections[number].touched = node.now
        node.handle(inputs.Fired(inputs.TimerKey("keep_alive", first)))
        assert not of_type(Suspected, node.effects)
        assert not of_type(Hangup, node.effects)
    # The unresponsive connection is eventually closed.
    for _ in range(40):
        node.now += TIMEOUT
        for number in others:
            node.core.connections[number].touched = node.now
        node.handle(inputs.Fired(inputs.TimerKey("keep_alive", first)))
        if of_type(Hangup, node.effects):
            break
    assert of_type(Hangup, node.effects) == [Hangup(first, "timeout")]


def test_late_timer_defers_the_decision() -> None:
    node, connections = start_node()
    detector = node.core.detecting.detector
    number = connections[N2][0]
    node.now += IDLE
    node.handle(inputs.Fired(inputs.TimerKey("keep_alive", number)))
    node.now += TIMEOUT * 2
    node.handle(inputs.Fired(inputs.TimerKey("keep_alive", number)))
    assert not of_type(Suspected, node.effects)
    assert detector.health.score == 1

    node, connections = start_node()
    detector = node.core.detecting.detector
    miss_pings(node, connections[N2])
    node.now = detector.deadline(N2) + TIMEOUT
    node.fire("suspect", str(N2))
    (again,) = node.effects
    assert isinstance(again, SetTimer)
    assert again.at == node.now + detector.pong_timeout()
    # A timer that fires before the deadline is rescheduled.
    node, connections = start_node()
    miss_pings(node, connections[N2])
    node.fire("suspect", str(N2), after=1)
    (again,) = node.effects
    assert isinstance(again, SetTimer)


def test_punctual_timer_restores_local_health() -> None:
    node, _ = start_node()
    health = node.core.detecting.detector.health
    node.now = 1
    node.handle(inputs.Start())
    node.now = 1 + IDLE + TIMEOUT
    node.handle(inputs.Fired(HEALTH))
    assert health.score == 1
    node.now += IDLE
    (again,) = node.handle(inputs.Fired(HEALTH))
    assert again == SetTimer(HEALTH, node.now + IDLE)
    assert health.score == 0


def test_restored_health_advances_the_suspicion_deadline() -> None:
    node, connections = start_node()
    detector = node.core.detecting.detector
    miss_pings(node, connections[N2])
    longest = detector.deadline(N2)
    node.core.detecting._timer_deadlines[HEALTH] = node.now
    health, suspect = node.handle(inputs.Fired(HEALTH))
    assert isinstance(health, SetTimer)
    assert suspect == SetTimer(inputs.TimerKey("suspect", N2), detector.deadline(N2))
    assert detector.deadline(N2) < longest
    # The node is healthy now, so the deadline doesn't move again.
    node.core.detecting._timer_deadlines[HEALTH] = node.now
    assert len(node.handle(inputs.Fired(HEALTH))) == 1


def test_witness_pings_a_reported_suspect_and_reports_its_response() -> None:
    node, connections = start_node()
    number = node.accept(N3)
    node.core.connections[connections[N2][0]].touched = node.now
    node.now += 1
    node.receive(number, Forward(DETECTOR, (SUSPECT, N2)))

    assert detector_messages(node) == []
    asked = [write for write in of_type(Write, node.effects) if isinstance(write.message, Ping)]
    assert {write.connection for write in asked} == set(connections[N2])
    # Pings that are in flight are not repeated.
    node.now += IDLE
    node.receive(number, Forward(DETECTOR, (SUSPECT, N2)))
    assert node.effects == []
    ping = next(write for write in asked if write.connection == connections[N2][0]).message
    assert isinstance(ping, Ping)
    node.receive(connections[N2][0], Pong(N2, ping.id, ping.timestamp))
    assert [message.message for _, message in detector_messages(node)] == [(ALIVE, N2)]


def test_invalid_messages_and_unknown_nodes_are_ignored() -> None:
    node, _ = start_node()
    stranger = node.accept(Atom("nx@127.0.0.1"))
    unknown = node.accept()
    for number in (stranger, unknown, node.accept(N3)):
        assert node.receive(number, Forward(DETECTOR, (SUSPECT, Atom("nobody@h")))) == []
        assert node.receive(number, Forward(DETECTOR, 7)) == []
        assert node.receive(number, Forward(DETECTOR, (ALIVE, N2))) == []
    assert node.receive(stranger, Forward(DETECTOR, (SUSPECT, N2))) == []


def test_detector_messages_are_ignored_without_a_detector() -> None:
    node = CoreDriver(S1, make_members(S1, S2))
    node.connect_all(N2)
    assert node.core.detecting is None
    assert node.receive(node.accept(N2), Forward(DETECTOR, (SUSPECT, N1))) == []


def test_stop_cancels_the_health_timer() -> None:
    node, _ = start_node()
    node.handle(inputs.Stop())
    assert CancelTimer(HEALTH) in node.effects
