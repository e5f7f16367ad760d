# SPDX-License-Identifier: Apache-2.0
"""Failure detection with a partial view: which witnesses are dialed and queried."""

from __future__ import annotations

import random
from typing import Any

from heliograph.erlang._terms import term_map
from heliograph.partisan import overlay as on
from heliograph.partisan._protocol import ProtocolConfig, inputs
from heliograph.partisan._protocol.effects import (
    CancelTimer,
    Dial,
    Judged,
    SetTimer,
    Suspected,
    Write,
    WriteAll,
)
from heliograph.partisan._protocol.failure_detection import DETECTOR, DetectionConfig
from heliograph.partisan._protocol.heliograph_marks import new_epoch, new_identity
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.node_states import announced, manager_of, run_of
from heliograph.partisan._protocol.witnesses import NEIGHBORS
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import Forward, Ping, Pong
from tests.partisan.protocol.overlay_driver import (
    S1,
    S2,
    S3,
    OverlayCoreDriver,
    ScriptedOverlay,
    node_spec,
)
from tests.partisan.protocol.support import N2, N3, SECOND_NS, CoreDriver, make_members

N4, N5 = Atom("n4@127.0.0.1"), Atom("n5@127.0.0.1")
S4, S5 = node_spec(N4), node_spec(N5)
SUSPECT, ALIVE, STRANGER = Atom("suspect"), Atom("alive"), Atom("stranger")
CONFIG = ProtocolConfig(detection=DetectionConfig())
HELIOGRAPH_STATE: Term = (Atom("state"), {}, new_epoch(new_identity(random.Random(5).randbytes), 1))
ERLANG_STATE: Term = (Atom("state"), {}, 7)


class OpenOverlay(ScriptedOverlay):
    """An overlay that allows temporary connections to any node."""

    reaches_all = True


class DetectingNode(OverlayCoreDriver):
    """A node with two neighbors: the suspect n2, which runs heliograph, and the Erlang node n3."""

    def __init__(self, *, reaches_all: bool = True) -> None:
        self.sent: list[tuple[int, Any]] = []
        super().__init__(CONFIG, OpenOverlay if reaches_all else ScriptedOverlay)
        self.connections: dict[Atom, int] = {}
        self.connect_neighbor(S2, HELIOGRAPH_STATE)
        self.connect_neighbor(S3, ERLANG_STATE)

    def handle(self, happened: inputs.Input) -> list[object]:
        effects = super().handle(happened)
        for effect in effects:
            if isinstance(effect, Write) and isinstance(effect.message, Forward):
                assert effect.message.to == DETECTOR
                self.sent.append((effect.connection, effect.message.message))
            assert not isinstance(effect, WriteAll)
        return effects

    def connect_neighbor(self, spec: Any, state: Any) -> None:
        self.apply(on.NeighborUp(spec))
        while self.dials:
            number = self.complete_dial(state)
            self.connections.setdefault(spec.name, number)

    def take_sent(self) -> list[tuple[int, Any]]:
        sent, self.sent = self.sent, []
        return sent

    def receive_from(self, by: Atom, *content: Any) -> list[object]:
        return self.receive(self.accept(by), Forward(DETECTOR, content))

    def miss_pings(self) -> None:
        """Let the suspect miss a ping."""
        assert self.core.detecting is not None
        for wait in (CONFIG.idle_timeout, self.core.detecting.detector.pong_timeout()):
            self.now += wait
            for connection in [*self.core.connections.values()]:
                if connection.peer == N2:
                    self.fire("keep_alive", connection.number)
                    if self.effects_of(Suspected):
                        return
        raise AssertionError("no peer was suspected")


def test_neighbors_are_only_advertised_between_heliograph_nodes() -> None:
    node = DetectingNode()
    node.connect_neighbor(S4, HELIOGRAPH_STATE)
    node.fire("acquaint", after=SECOND_NS)

    assert node.take_sent() == [
        (node.connections[N2], (NEIGHBORS, [S4.term()])),
        (node.connections[N4], (NEIGHBORS, [S2.term()])),
    ]
    node.apply(on.NeighborDown(S4, "evicted"))
    node.fire("health", after=CONFIG.idle_timeout)
    assert node.take_sent() == [(node.connections[N2], (NEIGHBORS, []))]


def test_reconnected_neighbor_gets_the_advertisement_again() -> None:
    node = DetectingNode()
    node.connect_neighbor(S4, HELIOGRAPH_STATE)
    node.fire("acquaint", after=SECOND_NS)
    node.take_sent()

    node.accept(N4)  # it discards the advertisement if it was briefly disconnected
    node.fire("acquaint", after=SECOND_NS)

    assert node.take_sent() == [(node.connections[N4], (NEIGHBORS, [S2.term()]))]


def test_neighbor_of_the_suspect_is_dialed_and_confirms() -> None:
    node = DetectingNode()
    node.receive_from(N2, NEIGHBORS, [S4.term()])
    node.miss_pings()

    question = (SUSPECT, N2, S1.term())
    assert node.take_sent() == [(node.connections[N2], question)]
    assert [dial.peer for dial in node.dials] == [N4]
    assert node.effects_of(Suspected) == [Suspected(N2, 24 * SECOND_NS)]
    number = node.complete_dial(HELIOGRAPH_STATE)
    assert node.take_sent() == [(number, question)]
    node.fire("health")
    node.receive_from(N4, SUSPECT, N2)
    timer = [timer for timer in node.effects_of(SetTimer) if timer.key.kind == "suspect"]
    assert len(timer) == 1
    detector = node.core.detecting.detector
    node.now = detector.deadline(N2)
    assert detector.suspects[N2].timeout() == 4 * SECOND_NS
    node.fire("suspect", N2)
    [judged] = node.effects_of(Judged)
    assert isinstance(judged, Judged)
    assert (judged.outcome, judged.confirmations) == ("down", 1)
    assert on.Lost(N2, "timeout") in node.overlay.inputs


def test_witness_that_is_an_erlang_node_is_not_queried() -> None:
    node = DetectingNode()
    node.receive_from(N2, NEIGHBORS, [S4.term()])
    node.miss_pings()
    node.take_sent()
    node.complete_dial(ERLANG_STATE)

    assert node.take_sent() == []
    # An Erlang neighbor isn't notified when another node suspects it, either.
    node.receive_from(N4, SUSPECT, N3, S4.term())
    node.receive(node.connections[N3], Pong(N3, 1, 1))
    assert {number for number, _ in node.take_sent()}.isdisjoint({node.connections[N3]})


def test_witnesses_are_not_dialed_in_a_fixed_topology() -> None:
    node = DetectingNode(reaches_all=False)
    node.receive_from(N2, NEIGHBORS, [S4.term()])
    node.miss_pings()

    assert node.effects_of(Dial) == []
    # Without witnesses, the minimum timeout applies.
    assert node.effects_of(Suspected) == [Suspected(N2, 4 * SECOND_NS)]


def test_querying_node_is_dialed_for_the_response() -> None:
    node = DetectingNode()
    node.receive_from(N5, SUSPECT, N2, S5.term())
    pings = [write for write in node.effects_of(Write) if isinstance(write.message, Ping)]
    assert {write.connection for write in pings} >= {node.connections[N2]}
    ping = pings[0].message
    node.receive(pings[0].connection, Pong(N2, ping.id, ping.timestamp))
    assert node.take_sent() == []
    assert [dial.peer for dial in node.dials] == [N5]
    number = node.complete_dial(HELIOGRAPH_STATE)
    assert node.take_sent() == [(number, (ALIVE, N2))]


def test_query_about_an_unconnected_node_is_answered_with_stranger() -> None:
    node = DetectingNode()
    node.receive_from(N2, SUSPECT, N4, S2.term())
    assert node.take_sent() == [(node.connections[N2], (STRANGER, N4))]


def test_query_with_a_forged_sender_is_ignored() -> None:
    node = DetectingNode()
    node.receive_from(N5, SUSPECT, N2, S4.term())
    node.receive_from(N5, NEIGHBORS, [S4.term()])  # n5 is not a neighbor
    node.receive_from(N5, SUSPECT, 7)
    node.receive_from(N5, 7)
    node.receive(node.accept(N5), Forward(DETECTOR, 7))
    assert node.take_sent() == []
    assert node.dials == []


def test_response_without_a_reply_address_is_dropped() -> None:
    node = DetectingNode()
    node.receive_from(N5, SUSPECT, N2)
    node.receive(node.connections[N2], Pong(N2, 1, 1))
    assert node.take_sent() == []
    assert node.dials == []


def test_suspected_non_neighbor_has_no_witnesses() -> None:
    node = DetectingNode()
    number = node.accept(N5)
    node.now += CONFIG.idle_timeout + CONFIG.idle_timeout // 4
    node.fire("keep_alive", number)
    node.fire("keep_alive", number, after=CONFIG.ping_timeout)
    assert node.effects_of(Suspected) == [Suspected(N5, 4 * SECOND_NS)]
    assert node.take_sent() == []


def test_full_mesh_does_not_dial_witnesses() -> None:
    node = CoreDriver(S1, make_members(S1, S2), CONFIG)
    assert not node.core.reaches_all
    assert node.core.reach_out(S3, node.now) == []
    assert node.fire("acquaint") == []


def test_node_set_carries_the_incarnation_as_an_extra_entry() -> None:
    node = OverlayCoreDriver()
    identity = node.core.identity
    plain = term_map([(S1.term(), []), (S2.term(), [])])
    told = announced(plain, identity.actor)

    assert manager_of(told) == "list"
    assert run_of(told) == identity.incarnation
    assert run_of(plain) is None
    assert run_of(announced({}, identity.actor)) == identity.incarnation
    assert run_of(announced(plain, bytes(20))) is None
    assert announced(HELIOGRAPH_STATE, identity.actor) is HELIOGRAPH_STATE


def test_stop_cancels_the_health_and_advertisement_timers() -> None:
    node = DetectingNode()
    node.handle(inputs.Stop())
    cancelled = {timer.key for timer in node.effects_of(CancelTimer)}
    assert {TimerKey("health"), TimerKey("acquaint")} <= cancelled
