# SPDX-License-Identifier: Apache-2.0
"""How `OverlayCore` manages connections for the effects of a scripted overlay."""

from __future__ import annotations

import random

import pytest

from heliograph.partisan import NotConnectedError, UnknownNodeError
from heliograph.partisan import overlay as on
from heliograph.partisan._protocol import MEMBERSHIP, ProtocolConfig, inputs
from heliograph.partisan._protocol.connection import Phase
from heliograph.partisan._protocol.effects import (
    ChannelDown,
    Connected,
    Dropped,
    Forgotten,
    Hangup,
    Heartbeat,
    LeftCluster,
    Mismatched,
    NeighborDown,
    NeighborUp,
    PeerDown,
    PeerJoined,
    PeerLeft,
    PeerUp,
    Promoted,
    SetTimer,
    Shuffled,
    Transmit,
    Undelivered,
    Write,
)
from heliograph.partisan._protocol.heliograph_marks import new_epoch, new_identity
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan.overlay import Custom
from heliograph.partisan.wire import Atom, ChannelSpec, NodeSpec, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    ClientHello,
    Forward,
    Gossip,
    Hello,
    MonitorEnded,
    Ping,
    Pong,
    RawRelay,
    RemoveSubscription,
    Shuffle,
    State,
)
from tests.partisan.protocol.overlay_driver import (
    S1,
    S2,
    S3,
    FakeStatistics,
    OverlayCoreDriver,
    ScriptedOverlay,
    node_spec,
)
from tests.partisan.protocol.support import N1, N2, N3, SECOND_NS

HELIOGRAPH_STATE: Term = (Atom("state"), {}, new_epoch(new_identity(random.Random(9).randbytes), 0))
"""The handshake state of a heliograph node."""
HELLO = Shuffle((), 1, S1)
CUSTOM = Custom(Atom("hello"))


class Scamp(ScriptedOverlay):
    def state(self) -> Term:
        return Atom("scamp_v1"), self.footing.actor, {}, UNDEFINED


def test_monitor_cleanup_is_not_passed_to_the_overlay() -> None:
    node = OverlayCoreDriver()
    connection = node.accept(N2)

    assert node.receive(connection, MonitorEnded(Atom("reference"))) == []
    assert node.last_input() == on.Met(N2)


class TestSending:
    def test_message_is_sent_when_there_is_a_connection(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO), on.Send((S2,), CUSTOM))
        assert [dial.channel for dial in node.dials] == [UNDEFINED]
        number = node.complete_dial()

        assert Write(number, HELLO) in node.effects
        assert Write(number, CUSTOM) in node.effects
        assert on.Met(N2, UNDEFINED) in node.overlay.inputs
        node.apply(on.Send((S2,), HELLO))
        assert node.effects == [Write(number, HELLO)]

    def test_unreachable_node_is_lost_after_all_addresses_were_tried(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((node_spec(N2, 7, 8),), HELLO))
        for port in (7, 8):
            assert not node.lost_inputs()
            dial = node.dials.pop(0)
            assert dial.address.port == port
            node.handle(inputs.DialFailed(dial.connection))

        assert node.lost_inputs() == [on.Lost(N2, "failure")]
        assert Forgotten(N2) in node.effects
        assert N2 not in node.core.peers

    def test_moved_node_is_dialed_at_its_new_address_immediately(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO))
        former = node.dials.pop(0)
        node.apply(on.Send((node_spec(N2, 7),), CUSTOM))

        assert Hangup(former.connection, "failure") in node.effects
        assert [dial.address.port for dial in node.dials] == [7]
        assert not node.lost_inputs()
        number = node.complete_dial()
        assert {Write(number, HELLO), Write(number, CUSTOM)} <= {*node.effects_of(Write)}

    def test_node_without_an_address_is_lost_immediately(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((NodeSpec(N2, (), ()),), HELLO))

        assert node.lost_inputs() == [on.Lost(N2, "failure")]

    def test_overlay_can_redial_a_lost_node(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO))
        node.overlay.next_effects = [on.Send((S2,), HELLO)]
        node.handle(inputs.DialFailed(node.dials.pop(0).connection))

        assert len(node.dials) == 1
        assert N2 in node.core.peers

    def test_messages_to_self_or_beyond_the_peer_limit_are_dropped(self) -> None:
        node = OverlayCoreDriver(ProtocolConfig(max_non_neighbors=1))
        node.apply(on.Send((S2,), HELLO), on.Send((S3, S1), HELLO), on.Connect((S3,)))

        assert node.effects_of(Dropped) == [
            Dropped("membership", "crowded", 1, N3),
            Dropped("membership", "crowded", 1, N1),
        ]
        node.apply(on.NeighborUp(S3))
        assert N3 in node.core.peers

    def test_idle_connection_to_a_non_neighbor_is_closed(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO))
        number = node.complete_dial()
        assert node.effects_of(SetTimer)
        node.now += 4 * SECOND_NS
        node.apply(on.Send((S2,), HELLO))
        again = SetTimer(TimerKey("linger", N2), node.now + 10 * SECOND_NS)
        assert node.fire("linger", N2, 6 * SECOND_NS) == [again]
        node.fire("linger", N2, 4 * SECOND_NS)

        assert node.effects_of(Hangup) == [Hangup(number, "closed")]
        assert not node.lost_inputs()
        assert node.fire("linger", N2) == []

    def test_queued_message_is_written_before_the_hangup(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO), on.Hangup(N2, "refused"))
        assert not node.effects_of(Hangup)
        number = node.complete_dial()

        at = node.effects.index(Write(number, HELLO))
        assert node.effects.index(Hangup(number, "refused")) > at
        assert node.apply(on.Hangup(N3, "refused")) == []

    def test_message_that_would_crash_an_erlang_node_is_not_sent(self) -> None:
        node = OverlayCoreDriver(overlay_type=Scamp)
        actor = new_identity(random.Random(2).randbytes).actor
        node.apply(on.Connect((S2, S3)))
        erlang = node.complete_dial((Atom("scamp_v1"), bytes(20), {}, UNDEFINED))
        heliograph = node.complete_dial((Atom("scamp_v1"), actor, {}, UNDEFINED))
        left = RemoveSubscription(S1)

        assert node.apply(on.Send((S2, S3), left)) == [Write(heliograph, left)]
        # The node that is being removed is notified regardless.
        to_leave = RemoveSubscription(S2)
        assert node.apply(on.Send((S2,), to_leave)) == [Write(erlang, to_leave)]

    def test_connect_results_in_met(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Connect((S2,)))
        node.apply(on.Connect((S2,)))
        assert len(node.dials) == 1
        node.complete_dial(tag=Atom("server"))
        assert node.last_input() == on.Met(N2, Atom("server"))
        node.apply(on.Connect((S2,)))

        assert node.last_input() == on.Met(N2)

    def test_peer_rejected_on_connect_is_removed(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Connect((S2,)))
        node.overlay.next_effects = []
        dial = node.dials.pop(0)
        node.handle(inputs.Dialled(dial.connection))
        node.receive(dial.connection, Hello(N2))
        node.overlay.next_effects = [on.Hangup(N2, "leave")]
        node.receive(dial.connection, State(UNDEFINED, (Atom("state"), {}, 1)))

        assert Forgotten(N2) in node.effects


class TestNeighbors:
    def test_new_neighbor_gets_all_channels_and_is_reported(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.NeighborUp(S2))
        assert node.effects_of(PeerJoined) == [PeerJoined(S2)]
        assert node.effects_of(NeighborUp) == [NeighborUp(S2)]
        first = node.complete_dial()
        assert node.core.trees.plumtree.neighbors == (N2,)
        assert [dial.channel for dial in node.dials] == [MEMBERSHIP]
        node.complete_dial()

        assert node.effects_of(PeerUp) == [PeerUp(S2)]
        assert node.core.specs() == [S1, S2]
        assert node.core.is_member(N2)
        assert not node.core.is_member(N3)
        node.apply(on.Send((S2,), CUSTOM), on.Send((S2,), HELLO))
        assert [write.connection for write in node.effects_of(Write)] != [first, first]

    def test_connected_peer_becomes_a_neighbor_immediately(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO))
        node.complete_dial()
        node.apply(on.NeighborUp(S2))

        assert node.core.trees.plumtree.neighbors == (N2,)
        assert [dial.channel for dial in node.dials] == [MEMBERSHIP]
        assert node.fire("linger", N2, 60 * SECOND_NS) == []

    def test_channel_may_have_several_connections(self) -> None:
        twice = NodeSpec(N2, S2.listen_addrs, (ChannelSpec(UNDEFINED, 2),))
        node = OverlayCoreDriver()
        assert len(node.add_neighbor(twice)) == 2

        assert node.effects_of(PeerUp) == [PeerUp(twice)]

    @pytest.mark.parametrize("reason", ["evicted", "leave", "failure"])
    def test_removed_neighbor_goes_down_with_the_overlays_reason(self, reason: str) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor()
        node.apply(on.NeighborDown(S2, reason), on.Hangup(N2, reason))

        assert [effect.reason for effect in node.effects_of(PeerDown)] == [reason]
        assert len(node.effects_of(Hangup)) == 2
        assert node.effects_of(NeighborDown) == [NeighborDown(S2, reason)]
        assert bool(node.effects_of(PeerLeft)) is (reason == "leave")
        assert node.core.trees.plumtree.neighbors == ()
        assert node.apply(on.NeighborDown(S2, reason)) == []
        node.apply(on.NeighborUp(S2))
        assert bool(node.effects_of(PeerJoined)) is (reason == "leave")

    def test_hangup_before_neighbor_down_reports_the_peer_once(self) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor()
        node.apply(on.Send((S2,), HELLO), on.Hangup(N2, "evicted"), on.NeighborDown(S2, "evicted"))

        assert len(node.effects_of(ChannelDown)) == 2
        assert len(node.effects_of(PeerDown)) == 1
        assert Forgotten(N2) in node.effects

    def test_neighbor_removed_while_connecting_still_receives_the_reason(self) -> None:
        for reason in ("evicted", "leave"):
            node = OverlayCoreDriver()
            node.apply(on.NeighborUp(S2))
            node.apply(on.Send((S2,), HELLO), on.NeighborDown(S2, reason))
            number = node.complete_dial()

            assert Write(number, HELLO) in node.effects
            assert Hangup(number, reason) in node.effects

    def test_evicted_peer_that_stays_connected_is_disconnected(self) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor()
        both = [node.accept(N2), node.accept(N2, MEMBERSHIP)]
        node.apply(on.Hangup(N2, "evicted"), on.NeighborDown(S2, "evicted"))
        node.fire("evicted", N2, 10 * SECOND_NS)

        assert node.effects == [Hangup(both[1], "evicted")] or node.effects_of(Hangup) == [
            Hangup(both[1], "evicted")
        ]
        node.add_neighbor()
        assert node.fire("evicted", N2) == []

    def test_single_lost_connection_is_redialed(self) -> None:
        node = OverlayCoreDriver()
        first, second = node.add_neighbor()
        node.handle(inputs.Disconnected(second, "failure"))
        assert not node.lost_inputs()
        node.fire("connect", N2, SECOND_NS)
        assert [dial.channel for dial in node.dials] == [MEMBERSHIP]
        node.handle(inputs.Disconnected(first, "failure"))
        assert not node.lost_inputs()
        node.handle(inputs.DialFailed(node.dials.pop().connection))

        assert node.lost_inputs() == [on.Lost(N2, "failure")]

    def test_disconnecting_neighbor_gets_a_grace_period(self) -> None:
        node = OverlayCoreDriver()
        for number in node.add_neighbor():
            node.handle(inputs.Disconnected(number, "closed"))
        assert not node.lost_inputs()
        node.overlay.next_effects = [on.NeighborDown(S2, "closed")]
        node.fire("lost", N2, SECOND_NS)
        assert node.lost_inputs() == [on.Lost(N2, "closed")]
        assert node.effects_of(NeighborDown) == [NeighborDown(S2, "closed")]

        assert node.fire("lost", N2) == []

    def test_non_neighbor_is_not_redialed_after_losing_one_connection(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO))
        number = node.complete_dial()
        node.handle(inputs.Disconnected(number, "protocol_error"))

        assert node.lost_inputs() == [on.Lost(N2, "failure")]
        assert node.fire("connect", N2, SECOND_NS) == []
        assert not node.dials

    def test_liveness_check_pings_all_neighbors(self) -> None:
        node = OverlayCoreDriver()
        numbers = node.add_neighbor()
        node.now += SECOND_NS
        node.apply(on.Check((N2, N3)))
        pings = [write for write in node.effects_of(Write) if isinstance(write.message, Ping)]
        assert sorted(write.connection for write in pings) == sorted(numbers)
        ping = pings[0].message
        node.now += 500
        node.receive(numbers[0], Pong(N2, ping.id, ping.timestamp))
        assert node.effects_of(Heartbeat) == [Heartbeat(numbers[0], 500)]
        assert node.core.latencies == {N2: 500}
        assert node.overlay.footing.distance(S2) == 500
        assert node.overlay.footing.distance(S3) is None
        node.fire("keep_alive", numbers[1], 2 * SECOND_NS)

        assert node.effects_of(Hangup) == [Hangup(numbers[1], "timeout")]

    def test_connection_that_is_not_ready_is_not_checked(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.NeighborUp(S2))
        number = node.dials[0].connection

        assert node.core.connections[number].check(1, 1) == []

    def test_messages_for_a_lost_neighbor_are_retained_temporarily(self) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor(state=HELIOGRAPH_STATE)
        node.handle(inputs.Send(N2, Atom("sink"), 1, ack=True, size=9))
        for reason in ("failure", "evicted"):
            node.apply(on.NeighborDown(S2, reason))
            assert N2 in node.core.peers
            node.apply(on.NeighborUp(S2))
            node.complete_dial(HELIOGRAPH_STATE)
            while node.dials:
                node.complete_dial(HELIOGRAPH_STATE)
            node.fire("retransmit", after=2 * SECOND_NS)
            assert len(node.effects_of(Transmit)) == 1
        node.apply(on.NeighborDown(S2, "failure"))
        node.apply(on.Send((S2,), HELLO))
        node.complete_dial(HELIOGRAPH_STATE)
        assert node.fire("forget", N2) == []  # a temporary connection is open
        node.apply(on.Hangup(N2, "refused"))
        node.fire("forget", N2, 60 * SECOND_NS)

        assert len(node.effects_of(Undelivered)) == 1
        assert Forgotten(N2) in node.effects
        assert node.fire("forget", N2) == []


class TestJoining:
    def join(self, node: OverlayCoreDriver) -> list[object]:
        node.overlay.next_effects = [on.Send((S2,), HELLO)]
        return node.handle(inputs.Join(N2, S2.listen_addrs))

    def test_join_completes_once_the_contact_responds_and_a_neighbor_is_connected(self) -> None:
        node = OverlayCoreDriver()
        self.join(node)
        assert not node.core.joined(N2)
        node.complete_dial()
        assert not node.core.joined(N2)
        node.add_neighbor(S3)
        assert node.core.joined(N2)
        assert node.fire("join", N2) == []
        assert node.fire("join", N2) == []

        assert node.handle(inputs.Join(N3, S3.listen_addrs)) == []
        assert node.handle(inputs.Join(N1, S1.listen_addrs)) == []

    def test_join_is_retried_until_it_is_canceled(self) -> None:
        node = OverlayCoreDriver()
        self.join(node)
        again = [SetTimer(TimerKey("join", N2), node.now + SECOND_NS)]
        assert node.fire("join", N2) == again  # the dial is still pending
        node.handle(inputs.DialFailed(node.dials.pop().connection))
        node.overlay.next_effects = [on.Send((S2,), HELLO)]
        node.fire("join", N2)
        assert len(node.dials) == 1
        node.handle(inputs.Leave(N2))
        assert node.effects_of(Hangup)
        self.join(node)
        node.handle(inputs.DialFailed(node.dials.pop().connection))
        assert node.handle(inputs.Leave(N2)) == []

    def test_abandoned_join_cancels_its_dial(self) -> None:
        node = OverlayCoreDriver()
        self.join(node)
        dial = node.pop_dial(N2)

        assert Hangup(dial.connection, "leave") in node.handle(inputs.AbandonJoin(N2))
        assert N2 not in node.core.peers
        assert node.handle(inputs.AbandonJoin(N2)) == []

    def test_only_neighbors_can_be_removed(self) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor()
        node.handle(inputs.Leave(N2))

        assert node.last_input() == on.Leave(S2)
        with pytest.raises(UnknownNodeError, match="not a neighbor"):
            node.handle(inputs.Leave(N3))

    def test_leaving_node_is_disconnected(self) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor()
        node.apply(on.Send((S3,), HELLO))
        node.complete_dial()
        number = node.accept(N2)
        node.overlay.next_effects = [on.NeighborDown(S2, "leave"), on.Left()]
        node.handle(inputs.Leave())
        assert node.last_input() == on.Leave()
        assert node.effects_of(LeftCluster) == [LeftCluster(removed=False)]
        assert not node.core.peers
        node.fire("parted", after=SECOND_NS)
        assert node.effects_of(Hangup) == [Hangup(number, "leave")]

        self.join(node)
        node.accept(N2)
        assert node.fire("parted") == []

    def test_leaving_node_keeps_a_peer_with_queued_messages(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Send((S2,), HELLO), on.Hangup(N2, "leave"), on.Left())

        assert N2 in node.core.peers

    def test_different_manager_is_reported_as_a_mismatch(self) -> None:
        node = OverlayCoreDriver()
        self.join(node)
        number = node.complete_dial((Atom("full_v1"), b"", 1))

        assert node.effects_of(Mismatched) == [Mismatched(N2, "manager", "hyparview", "full_v1")]
        assert Hangup(number, "protocol_error") in node.effects

    def test_heliograph_node_is_recognized_by_its_epoch(self) -> None:
        node = OverlayCoreDriver()
        identity = new_identity(random.Random(3).randbytes)
        node.apply(on.NeighborUp(S2))
        node.complete_dial((Atom("state"), {}, new_epoch(identity, 1)))

        assert node.core.delivery.incarnation_of(N2) == identity.incarnation
        assert node.core.passes_on(N2)

    def test_stop_does_not_notify_the_overlay(self) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor()
        node.accept(N2)
        input_count = len(node.overlay.inputs)
        node.handle(inputs.Stop())

        assert len(node.effects_of(Hangup)) == 3
        assert len(node.overlay.inputs) == input_count


class TestReceiving:
    def test_incoming_messages_are_passed_to_the_overlay(self) -> None:
        node = OverlayCoreDriver()
        number = node.accept(N2)
        assert node.last_input() == on.Met(N2)
        node.receive(number, HELLO)
        assert node.last_input() == on.Received(N2, HELLO)
        node.receive(number, Gossip(S2, b""))
        assert node.effects_of(Dropped) == [Dropped("membership", "ignored", 1, N2)]
        node.receive(number, Forward(Atom("sink"), 1))
        node.receive(number, RawRelay(N1, (Atom("nonsense"),), 1))
        assert node.effects_of(Dropped) == [Dropped("relay", "malformed", 1, N2)]
        node.overlay.next_effects = [on.Dropped(N2, "shuffle", "malformed")]
        node.receive(number, HELLO)

        assert node.effects == [Dropped("membership", "malformed", 1, N2, "shuffle")]

    def test_peer_being_dialed_is_met_when_the_dial_completes(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Connect((S2,)))
        node.accept(N2)

        assert on.Met(N2) not in node.overlay.inputs

    def test_messages_before_the_hello_are_buffered(self) -> None:
        node = OverlayCoreDriver(ProtocolConfig(handshake_backlog=2))
        number = node.core.new_connection()
        node.handle(inputs.Accepted(number))
        node.receive(number, HELLO, HELLO, HELLO)
        assert node.core.connections[number].phase is Phase.HEARING
        waits = node.overlay.inputs.count(on.Received(N2, HELLO))
        node.receive(number, ClientHello(N2, UNDEFINED))

        assert node.effects_of(Connected)
        assert (waits, node.overlay.inputs.count(on.Received(N2, HELLO))) == (0, 2)

    def test_overlay_counters_are_reported(self) -> None:
        node = OverlayCoreDriver()
        node.overlay.statistics = FakeStatistics(1, 2, 0, 3)
        node.core._overlay_tally._statistics = node.overlay.statistics
        node.apply(on.SetTimer("later", 5), on.CancelTimer("later"))

        assert node.effects_of(Shuffled) == [Shuffled()]
        assert node.effects_of(Promoted) == [Promoted("requested", 2), Promoted("rejected", 3)]
        assert SetTimer(TimerKey("overlay", "later"), 5) in node.effects

    def test_memory_is_bounded(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("heliograph.partisan._protocol.overlay_core._MAX_TRACKED_NODES", 1)
        node = OverlayCoreDriver()
        node.add_neighbor(S2)
        node.add_neighbor(S3)

        assert list(node.core.latencies) == [N3]
        node.apply(on.NeighborDown(S2, "evicted"))
        node.apply(on.NeighborUp(S2))
        assert node.effects_of(PeerJoined) == [PeerJoined(S2)]


class TestPeeking:
    def test_peek_uses_a_dedicated_connection(self) -> None:
        node = OverlayCoreDriver()
        node.add_neighbor()
        kept = set(node.core.connections)

        node.apply(on.Peek(S2))
        number = node.complete_dial((Atom("state"), {}, 7))

        assert node.last_input() == on.Peeked(S2.name, (Atom("state"), {}, 7))
        assert node.effects_of(Hangup) == [Hangup(number, "closed")]
        assert set(node.core.connections) == kept
        assert node.lost_inputs() == []

    def test_peek_of_an_unreachable_node_has_no_state(self) -> None:
        node = OverlayCoreDriver()

        node.apply(on.Peek(S2))
        node.handle(inputs.DialFailed(node.dials.pop().connection))
        assert node.last_input() == on.Peeked(S2.name)

        node.apply(on.Peek(S2))
        dial = node.dials.pop()
        node.handle(inputs.Dialled(dial.connection))
        node.handle(inputs.Disconnected(dial.connection, "closed"))
        assert node.last_input() == on.Peeked(S2.name)
        assert not node.core.connections
        assert node.lost_inputs() == []

    def test_peek_skips_self_and_nodes_without_an_address(self) -> None:
        node = OverlayCoreDriver()

        for spec in (S1, NodeSpec(Atom("n9@127.0.0.1"), (), ())):
            node.apply(on.Peek(spec))
            assert node.last_input() == on.Peeked(spec.name)
        assert not node.dials

    def test_stop_cancels_pending_peeks(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.Peek(S2))
        input_count = len(node.overlay.inputs)

        node.handle(inputs.Stop())

        assert len(node.overlay.inputs) == input_count
        assert not node.core.connections


class TestErlangNodes:
    """Messages that would crash Erlang Partisan's overlay managers are not sent to them."""

    def test_erlang_nodes_are_not_asked_to_acknowledge(self) -> None:
        node = OverlayCoreDriver()
        sent = inputs.Send(N2, Atom("sink"), b"x", ack=True)
        node.apply(on.NeighborUp(S2))
        node.handle(sent)  # the peer may still turn out to run heliograph

        node.complete_dial()

        assert node.effects_of(Undelivered) == [Undelivered(N2, UNDEFINED, [(Atom("sink"), b"x")])]
        assert not node.effects_of(Transmit)
        assert not node.core.acknowledges(N2)
        assert node.core.lane_route(N2, UNDEFINED) == ()
        with pytest.raises(NotConnectedError, match="ack=False"):
            node.handle(sent)

    def test_heliograph_nodes_are_asked_to_acknowledge(self) -> None:
        node = OverlayCoreDriver()
        node.apply(on.NeighborUp(S2))
        node.handle(inputs.Send(N2, Atom("sink"), b"x", ack=True))

        node.complete_dial(HELIOGRAPH_STATE)

        assert len(node.effects_of(Transmit)) == 1
        assert node.core.acknowledges(N2)
