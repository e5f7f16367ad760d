# SPDX-License-Identifier: Apache-2.0
"""A node on an overlay that does as it is told: what the connections make of that."""

from __future__ import annotations

import random

import pytest

from heliograph.partisan import NotConnectedError, UnknownNodeError
from heliograph.partisan.protocol import MEMBERSHIP, ProtocolConfig, inputs
from heliograph.partisan.protocol.connection import Phase
from heliograph.partisan.protocol.effects import (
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
from heliograph.partisan.protocol.heliograph_marks import new_epoch, new_identity
from heliograph.partisan.protocol.inputs import TimerKey
from heliograph.partisan.protocol.overlay import interface as on
from heliograph.partisan.protocol.overlay.interface import Custom
from heliograph.partisan.wire import Atom, ChannelSpec, NodeSpec, Term
from heliograph.partisan.wire.messages import (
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

OURS: Term = (Atom("state"), {}, new_epoch(new_identity(random.Random(9).randbytes), 0))
"""What a node of our kind says of itself."""
HELLO = Shuffle((), 1, S1)
CUSTOM = Custom(Atom("hello"))


class Scamp(ScriptedOverlay):
    def state(self) -> Term:
        return Atom("scamp_v1"), self.footing.actor, {}, UNDEFINED


def test_monitor_cleanup_is_not_passed_to_the_overlay() -> None:
    stage = OverlayCoreDriver()
    connection = stage.accept(N2)

    assert stage.receive(connection, MonitorEnded(Atom("reference"))) == []
    assert stage.last_input() == on.Met(N2)


class TestSaying:
    def test_a_message_is_sent_when_there_is_a_connection(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO), on.Send((S2,), CUSTOM))
        assert [each.channel for each in stage.dials] == [UNDEFINED]
        number = stage.complete_dial()

        assert Write(number, HELLO) in stage.effects
        assert Write(number, CUSTOM) in stage.effects
        assert on.Met(N2, UNDEFINED) in stage.overlay.inputs
        stage.apply(on.Send((S2,), HELLO))
        assert stage.effects == [Write(number, HELLO)]

    def test_unreachable_node_is_lost_after_all_addresses_were_tried(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((node_spec(N2, 7, 8),), HELLO))
        for port in (7, 8):
            assert not stage.lost_inputs()
            dial = stage.dials.pop(0)
            assert dial.address.port == port
            stage.handle(inputs.DialFailed(dial.connection))

        assert stage.lost_inputs() == [on.Lost(N2, "failure")]
        assert Forgotten(N2) in stage.effects
        assert N2 not in stage.core.peers

    def test_a_node_that_has_moved_is_dialled_at_its_new_address_at_once(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO))
        former = stage.dials.pop(0)
        stage.apply(on.Send((node_spec(N2, 7),), CUSTOM))

        assert Hangup(former.connection, "failure") in stage.effects
        assert [each.address.port for each in stage.dials] == [7]
        assert not stage.lost_inputs()
        number = stage.complete_dial()
        assert {Write(number, HELLO), Write(number, CUSTOM)} <= {*stage.effects_of(Write)}

    def test_node_without_an_address_is_lost_immediately(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((NodeSpec(N2, (), ()),), HELLO))

        assert stage.lost_inputs() == [on.Lost(N2, "failure")]

    def test_an_overlay_may_have_more_to_say_to_who_was_lost(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO))
        stage.overlay.next_effects = [on.Send((S2,), HELLO)]
        stage.handle(inputs.DialFailed(stage.dials.pop(0).connection))

        assert len(stage.dials) == 1
        assert N2 in stage.core.peers

    def test_messages_to_self_or_beyond_the_peer_limit_are_dropped(self) -> None:
        stage = OverlayCoreDriver(ProtocolConfig(partners=1))
        stage.apply(on.Send((S2,), HELLO), on.Send((S3, S1), HELLO), on.Connect((S3,)))

        assert stage.effects_of(Dropped) == [
            Dropped("membership", "crowded", 1, N3),
            Dropped("membership", "crowded", 1, N1),
        ]
        stage.apply(on.NeighborUp(S3))
        assert N3 in stage.core.peers

    def test_an_unused_connection_is_closed_after_a_while(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO))
        number = stage.complete_dial()
        assert stage.effects_of(SetTimer)
        stage.now += 4 * SECOND_NS
        stage.apply(on.Send((S2,), HELLO))
        again = SetTimer(TimerKey("linger", N2), stage.now + 10 * SECOND_NS)
        assert stage.fire("linger", N2, 6 * SECOND_NS) == [again]
        stage.fire("linger", N2, 4 * SECOND_NS)

        assert stage.effects_of(Hangup) == [Hangup(number, "closed")]
        assert not stage.lost_inputs()
        assert stage.fire("linger", N2) == []

    def test_a_last_word_is_said_before_hanging_up(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO), on.Hangup(N2, "refused"))
        assert not stage.effects_of(Hangup)
        number = stage.complete_dial()

        at = stage.effects.index(Write(number, HELLO))
        assert stage.effects.index(Hangup(number, "refused")) > at
        assert stage.apply(on.Hangup(N3, "refused")) == []

    def test_message_that_would_crash_an_erlang_node_is_not_sent(self) -> None:
        stage = OverlayCoreDriver(overlay_type=Scamp)
        ours = new_identity(random.Random(2).randbytes).actor
        stage.apply(on.Connect((S2, S3)))
        erlang = stage.complete_dial((Atom("scamp_v1"), bytes(20), {}, UNDEFINED))
        own = stage.complete_dial((Atom("scamp_v1"), ours, {}, UNDEFINED))
        left = RemoveSubscription(S1)

        assert stage.apply(on.Send((S2, S3), left)) == [Write(own, left)]
        # Who is to leave is told, whatever becomes of it.
        to_leave = RemoveSubscription(S2)
        assert stage.apply(on.Send((S2,), to_leave)) == [Write(erlang, to_leave)]

    def test_to_connect_is_to_meet(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Connect((S2,)))
        stage.apply(on.Connect((S2,)))
        assert len(stage.dials) == 1
        stage.complete_dial(tag=Atom("server"))
        assert stage.last_input() == on.Met(N2, Atom("server"))
        stage.apply(on.Connect((S2,)))

        assert stage.last_input() == on.Met(N2)

    def test_peer_rejected_on_connect_is_removed(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Connect((S2,)))
        stage.overlay.next_effects = []
        dial = stage.dials.pop(0)
        stage.handle(inputs.Dialled(dial.connection))
        stage.receive(dial.connection, Hello(N2))
        stage.overlay.next_effects = [on.Hangup(N2, "leave")]
        stage.receive(dial.connection, State(UNDEFINED, (Atom("state"), {}, 1)))

        assert Forgotten(N2) in stage.effects


class TestNeighbors:
    def test_new_neighbor_gets_all_channels_and_is_reported(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.NeighborUp(S2))
        assert stage.effects_of(PeerJoined) == [PeerJoined(S2)]
        assert stage.effects_of(NeighborUp) == [NeighborUp(S2)]
        first = stage.complete_dial()
        assert stage.core.trees.plumtree.neighbors == (N2,)
        assert [each.channel for each in stage.dials] == [MEMBERSHIP]
        stage.complete_dial()

        assert stage.effects_of(PeerUp) == [PeerUp(S2)]
        assert stage.core.specs() == [S1, S2]
        assert stage.core.is_member(N2)
        assert not stage.core.is_member(N3)
        stage.apply(on.Send((S2,), CUSTOM), on.Send((S2,), HELLO))
        assert [each.connection for each in stage.effects_of(Write)] != [first, first]  # type: ignore[attr-defined]

    def test_connected_peer_becomes_a_neighbor_immediately(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO))
        stage.complete_dial()
        stage.apply(on.NeighborUp(S2))

        assert stage.core.trees.plumtree.neighbors == (N2,)
        assert [each.channel for each in stage.dials] == [MEMBERSHIP]
        assert stage.fire("linger", N2, 60 * SECOND_NS) == []

    def test_a_channel_may_have_several_connections(self) -> None:
        twice = NodeSpec(N2, S2.listen_addrs, (ChannelSpec(UNDEFINED, 2),))
        stage = OverlayCoreDriver()
        assert len(stage.add_neighbor(twice)) == 2

        assert stage.effects_of(PeerUp) == [PeerUp(twice)]

    @pytest.mark.parametrize("reason", ["evicted", "leave", "failure"])
    def test_removed_neighbor_goes_down_with_the_overlays_reason(self, reason: str) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor()
        stage.apply(on.NeighborDown(S2, reason), on.Hangup(N2, reason))

        assert [each.reason for each in stage.effects_of(PeerDown)] == [reason]  # type: ignore[attr-defined]
        assert len(stage.effects_of(Hangup)) == 2
        assert stage.effects_of(NeighborDown) == [NeighborDown(S2, reason)]
        assert bool(stage.effects_of(PeerLeft)) is (reason == "leave")
        assert stage.core.trees.plumtree.neighbors == ()
        assert stage.apply(on.NeighborDown(S2, reason)) == []
        stage.apply(on.NeighborUp(S2))
        assert bool(stage.effects_of(PeerJoined)) is (reason == "leave")

    def test_hanging_up_first_is_the_same(self) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor()
        stage.apply(on.Send((S2,), HELLO), on.Hangup(N2, "evicted"), on.NeighborDown(S2, "evicted"))

        assert len(stage.effects_of(ChannelDown)) == 2
        assert len(stage.effects_of(PeerDown)) == 1
        assert Forgotten(N2) in stage.effects

    def test_neighbor_removed_while_connecting_still_receives_the_reason(self) -> None:
        for reason in ("evicted", "leave"):
            stage = OverlayCoreDriver()
            stage.apply(on.NeighborUp(S2))
            stage.apply(on.Send((S2,), HELLO), on.NeighborDown(S2, reason))
            number = stage.complete_dial()

            assert Write(number, HELLO) in stage.effects
            assert Hangup(number, reason) in stage.effects

    def test_evicted_peer_that_stays_connected_is_disconnected(self) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor()
        both = [stage.accept(N2), stage.accept(N2, MEMBERSHIP)]
        stage.apply(on.Hangup(N2, "evicted"), on.NeighborDown(S2, "evicted"))
        stage.fire("evicted", N2, 10 * SECOND_NS)

        assert stage.effects == [Hangup(both[1], "evicted")] or stage.effects_of(Hangup) == [
            Hangup(both[1], "evicted")
        ]
        stage.add_neighbor()
        assert stage.fire("evicted", N2) == []

    def test_single_lost_connection_is_redialed(self) -> None:
        stage = OverlayCoreDriver()
        first, second = stage.add_neighbor()
        stage.handle(inputs.Disconnected(second, "failure"))
        assert not stage.lost_inputs()
        stage.fire("connect", N2, SECOND_NS)
        assert [each.channel for each in stage.dials] == [MEMBERSHIP]
        stage.handle(inputs.Disconnected(first, "failure"))
        assert not stage.lost_inputs()
        stage.handle(inputs.DialFailed(stage.dials.pop().connection))

        assert stage.lost_inputs() == [on.Lost(N2, "failure")]

    def test_disconnecting_neighbor_gets_a_grace_period(self) -> None:
        stage = OverlayCoreDriver()
        for number in stage.add_neighbor():
            stage.handle(inputs.Disconnected(number, "closed"))
        assert not stage.lost_inputs()
        stage.overlay.next_effects = [on.NeighborDown(S2, "closed")]
        stage.fire("lost", N2, SECOND_NS)
        assert stage.lost_inputs() == [on.Lost(N2, "closed")]
        assert stage.effects_of(NeighborDown) == [NeighborDown(S2, "closed")]

        assert stage.fire("lost", N2) == []

    def test_non_neighbor_is_not_redialed_after_losing_one_connection(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO))
        number = stage.complete_dial()
        stage.handle(inputs.Disconnected(number, "protocol_error"))

        assert stage.lost_inputs() == [on.Lost(N2, "failure")]
        assert stage.fire("connect", N2, SECOND_NS) == []
        assert not stage.dials

    def test_liveness_check_pings_all_neighbors(self) -> None:
        stage = OverlayCoreDriver()
        numbers = stage.add_neighbor()
        stage.now += SECOND_NS
        stage.apply(on.Check((N2, N3)))
        pings = [each for each in stage.effects_of(Write) if isinstance(each.message, Ping)]  # type: ignore[attr-defined]
        assert sorted(each.connection for each in pings) == sorted(numbers)  # type: ignore[attr-defined]
        ping = pings[0].message  # type: ignore[attr-defined]
        stage.now += 500
        stage.receive(numbers[0], Pong(N2, ping.id, ping.timestamp))
        assert stage.effects_of(Heartbeat) == [Heartbeat(numbers[0], 500)]
        assert stage.core.latencies == {N2: 500}
        assert stage.overlay.footing.distance(S2) == 500
        assert stage.overlay.footing.distance(S3) is None
        stage.fire("keep_alive", numbers[1], 2 * SECOND_NS)

        assert stage.effects_of(Hangup) == [Hangup(numbers[1], "timeout")]

    def test_a_connection_that_is_not_ready_is_not_checked(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.NeighborUp(S2))
        number = stage.dials[0].connection

        assert stage.core.connections[number].check(1, 1) == []

    def test_messages_for_who_was_lost_are_kept_for_a_while(self) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor(state=OURS)
        stage.handle(inputs.Send(N2, Atom("sink"), 1, ack=True, size=9))
        for reason in ("failure", "evicted"):
            stage.apply(on.NeighborDown(S2, reason))
            assert N2 in stage.core.peers
            stage.apply(on.NeighborUp(S2))
            stage.complete_dial(OURS)
            while stage.dials:
                stage.complete_dial(OURS)
            stage.fire("retransmit", after=2 * SECOND_NS)
            assert len(stage.effects_of(Transmit)) == 1
        stage.apply(on.NeighborDown(S2, "failure"))
        stage.apply(on.Send((S2,), HELLO))
        stage.complete_dial(OURS)
        assert stage.fire("forget", N2) == []  # it is talked to
        stage.apply(on.Hangup(N2, "refused"))
        stage.fire("forget", N2, 60 * SECOND_NS)

        assert len(stage.effects_of(Undelivered)) == 1
        assert Forgotten(N2) in stage.effects
        assert stage.fire("forget", N2) == []


class TestJoining:
    def join(self, stage: OverlayCoreDriver) -> list[object]:
        stage.overlay.next_effects = [on.Send((S2,), HELLO)]
        return stage.handle(inputs.Join(N2, S2.listen_addrs))

    def test_join_completes_once_the_contact_responds_and_a_neighbor_is_connected(self) -> None:
        stage = OverlayCoreDriver()
        self.join(stage)
        assert not stage.core.joined(N2)
        stage.complete_dial()
        assert not stage.core.joined(N2)
        stage.add_neighbor(S3)
        assert stage.core.joined(N2)
        assert stage.fire("join", N2) == []
        assert stage.fire("join", N2) == []

        assert stage.handle(inputs.Join(N3, S3.listen_addrs)) == []
        assert stage.handle(inputs.Join(N1, S1.listen_addrs)) == []

    def test_join_is_retried_until_it_is_canceled(self) -> None:
        stage = OverlayCoreDriver()
        self.join(stage)
        again = [SetTimer(TimerKey("join", N2), stage.now + SECOND_NS)]
        assert stage.fire("join", N2) == again  # it is still being dialled
        stage.handle(inputs.DialFailed(stage.dials.pop().connection))
        stage.overlay.next_effects = [on.Send((S2,), HELLO)]
        stage.fire("join", N2)
        assert len(stage.dials) == 1
        stage.handle(inputs.Leave(N2))
        assert stage.effects_of(Hangup)
        self.join(stage)
        stage.handle(inputs.DialFailed(stage.dials.pop().connection))
        assert stage.handle(inputs.Leave(N2)) == []

    def test_others_are_removed_if_they_are_neighbors(self) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor()
        stage.handle(inputs.Leave(N2))

        assert stage.last_input() == on.Leave(S2)
        with pytest.raises(UnknownNodeError, match="not a neighbor"):
            stage.handle(inputs.Leave(N3))

    def test_leaving_node_is_disconnected(self) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor()
        stage.apply(on.Send((S3,), HELLO))
        stage.complete_dial()
        number = stage.accept(N2)
        stage.overlay.next_effects = [on.NeighborDown(S2, "leave"), on.Left()]
        stage.handle(inputs.Leave())
        assert stage.last_input() == on.Leave()
        assert stage.effects_of(LeftCluster) == [LeftCluster(removed=False)]
        assert not stage.core.peers
        stage.fire("parted", after=SECOND_NS)
        assert stage.effects_of(Hangup) == [Hangup(number, "leave")]

        self.join(stage)
        stage.accept(N2)
        assert stage.fire("parted") == []

    def test_last_words_are_waited_for_by_who_leaves(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Send((S2,), HELLO), on.Hangup(N2, "leave"), on.Left())

        assert N2 in stage.core.peers

    def test_other_managers_are_recognized(self) -> None:
        stage = OverlayCoreDriver()
        self.join(stage)
        number = stage.complete_dial((Atom("full_v1"), b"", 1))

        assert stage.effects_of(Mismatched) == [Mismatched(N2, "manager", "hyparview", "full_v1")]
        assert Hangup(number, "protocol_error") in stage.effects

    def test_our_kind_is_recognized_by_its_epoch(self) -> None:
        stage = OverlayCoreDriver()
        identity = new_identity(random.Random(3).randbytes)
        stage.apply(on.NeighborUp(S2))
        stage.complete_dial((Atom("state"), {}, new_epoch(identity, 1)))

        assert stage.core.delivery.run(N2) == identity.incarnation
        assert stage.core.passes_on(N2)

    def test_stopping_tells_the_overlay_nothing(self) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor()
        stage.accept(N2)
        heard = len(stage.overlay.inputs)
        stage.handle(inputs.Stop())

        assert len(stage.effects_of(Hangup)) == 3
        assert len(stage.overlay.inputs) == heard


class TestReceiving:
    def test_incoming_messages_are_passed_to_the_overlay(self) -> None:
        stage = OverlayCoreDriver()
        number = stage.accept(N2)
        assert stage.last_input() == on.Met(N2)
        stage.receive(number, HELLO)
        assert stage.last_input() == on.Received(N2, HELLO)
        stage.receive(number, Gossip(S2, b""))
        assert stage.effects_of(Dropped) == [Dropped("membership", "ignored", 1, N2)]
        stage.receive(number, Forward(Atom("sink"), 1))
        stage.receive(number, RawRelay(N1, (Atom("nonsense"),), 1))
        assert stage.effects_of(Dropped) == [Dropped("relay", "malformed", 1, N2)]
        stage.overlay.next_effects = [on.Dropped(N2, "shuffle", "malformed")]
        stage.receive(number, HELLO)

        assert stage.effects == [Dropped("membership", "malformed", 1, N2, "shuffle")]

    def test_peer_being_dialed_is_met_when_the_dial_completes(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Connect((S2,)))
        stage.accept(N2)

        assert on.Met(N2) not in stage.overlay.inputs

    def test_messages_before_the_hello_are_buffered(self) -> None:
        stage = OverlayCoreDriver(ProtocolConfig(early=2))
        number = stage.core.new_connection()
        stage.handle(inputs.Accepted(number))
        stage.receive(number, HELLO, HELLO, HELLO)
        assert stage.core.connections[number].phase is Phase.HEARING
        waits = stage.overlay.inputs.count(on.Received(N2, HELLO))
        stage.receive(number, ClientHello(N2, UNDEFINED))

        assert stage.effects_of(Connected)
        assert (waits, stage.overlay.inputs.count(on.Received(N2, HELLO))) == (0, 2)

    def test_overlay_counters_are_reported(self) -> None:
        stage = OverlayCoreDriver()
        stage.overlay.statistics = FakeStatistics(1, 2, 0, 3)
        stage.core._overlay_tally._statistics = stage.overlay.statistics
        stage.apply(on.SetTimer("later", 5), on.CancelTimer("later"))

        assert stage.effects_of(Shuffled) == [Shuffled()]
        assert stage.effects_of(Promoted) == [Promoted("requested", 2), Promoted("rejected", 3)]
        assert SetTimer(TimerKey("overlay", "later"), 5) in stage.effects

    def test_memory_is_bounded(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("heliograph.partisan.protocol.overlay_core._MAX_TRACKED_NODES", 1)
        stage = OverlayCoreDriver()
        stage.add_neighbor(S2)
        stage.add_neighbor(S3)

        assert list(stage.core.latencies) == [N3]
        stage.apply(on.NeighborDown(S2, "evicted"))
        stage.apply(on.NeighborUp(S2))
        assert stage.effects_of(PeerJoined) == [PeerJoined(S2)]


class TestPeeking:
    def test_a_look_has_a_connection_of_its_own(self) -> None:
        stage = OverlayCoreDriver()
        stage.add_neighbor()
        kept = set(stage.core.connections)

        stage.apply(on.Peek(S2))
        number = stage.complete_dial((Atom("state"), {}, 7))

        assert stage.last_input() == on.Peeked(S2.name, (Atom("state"), {}, 7))
        assert stage.effects_of(Hangup) == [Hangup(number, "closed")]
        assert set(stage.core.connections) == kept
        assert stage.lost_inputs() == []

    def test_whoever_cannot_be_reached_says_nothing(self) -> None:
        stage = OverlayCoreDriver()

        stage.apply(on.Peek(S2))
        stage.handle(inputs.DialFailed(stage.dials.pop().connection))
        assert stage.last_input() == on.Peeked(S2.name)

        stage.apply(on.Peek(S2))
        dial = stage.dials.pop()
        stage.handle(inputs.Dialled(dial.connection))
        stage.handle(inputs.Disconnected(dial.connection, "closed"))
        assert stage.last_input() == on.Peeked(S2.name)
        assert not stage.core.connections
        assert stage.lost_inputs() == []

    def test_peek_skips_self_and_nodes_without_an_address(self) -> None:
        stage = OverlayCoreDriver()

        for it in (S1, NodeSpec(Atom("n9@127.0.0.1"), (), ())):
            stage.apply(on.Peek(it))
            assert stage.last_input() == on.Peeked(it.name)
        assert not stage.dials

    def test_stop_cancels_pending_peeks(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.Peek(S2))
        heard = len(stage.overlay.inputs)

        stage.handle(inputs.Stop())

        assert len(stage.overlay.inputs) == heard
        assert not stage.core.connections


class TestErlangNodes:
    """What ends the original's managers of partial views is not sent to them."""

    def test_erlang_nodes_are_not_asked_to_acknowledge(self) -> None:
        stage = OverlayCoreDriver()
        sent = inputs.Send(N2, Atom("sink"), b"x", ack=True)
        stage.apply(on.NeighborUp(S2))
        stage.handle(sent)  # it may be of our kind yet

        stage.complete_dial()

        assert stage.effects_of(Undelivered) == [Undelivered(N2, UNDEFINED, [(Atom("sink"), b"x")])]
        assert not stage.effects_of(Transmit)
        assert not stage.core.acknowledges(N2)
        assert stage.core.lane_route(N2, UNDEFINED) == ()
        with pytest.raises(NotConnectedError, match="ack=False"):
            stage.handle(sent)

    def test_heliograph_nodes_are_asked_to_acknowledge(self) -> None:
        stage = OverlayCoreDriver()
        stage.apply(on.NeighborUp(S2))
        stage.handle(inputs.Send(N2, Atom("sink"), b"x", ack=True))

        stage.complete_dial(OURS)

        assert len(stage.effects_of(Transmit)) == 1
        assert stage.core.acknowledges(N2)
