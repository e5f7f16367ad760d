# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from heliograph.partisan._protocol import ProtocolConfig, inputs
from heliograph.partisan._protocol.connection import Phase
from heliograph.partisan._protocol.effects import (
    CancelTimer,
    Connected,
    Deliver,
    Dial,
    Dropped,
    Hangup,
    Heartbeat,
    PeerDown,
    SetTimer,
)
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    ClientHello,
    Forward,
    Hello,
    HelloRefused,
    Message,
    Ping,
    Pong,
    State,
    Unknown,
)
from tests.partisan.protocol.support import (
    DATA_CHANNEL,
    N1,
    N2,
    N3,
    S1,
    S2,
    SECOND_NS,
    SINK,
    CoreDriver,
    make_members,
    make_state,
    of_type,
    written_messages,
)

BOTH = make_members(S1, S2)


def start_node(config: ProtocolConfig | None = None) -> CoreDriver:
    return CoreDriver(members=BOTH, config=config)


class TestDialing:
    def test_hellos_are_exchanged_and_the_state_makes_it_ready(self) -> None:
        node = start_node()
        dial = node.pop_dial(N2)
        number = dial.connection

        assert dial == Dial(number, N2, UNDEFINED, S2.listen_addrs[0])
        node.handle(inputs.Dialled(number))
        assert of_type(SetTimer, node.effects) == [
            SetTimer(TimerKey("handshake", number), node.now + 10 * SECOND_NS)
        ]
        assert written_messages(node.receive(number, Hello(N2))) == [ClientHello(N1, UNDEFINED)]
        effects = node.receive(number, State(UNDEFINED, make_state(BOTH)))
        assert Connected(number, N2, UNDEFINED, dialled=True) in effects
        assert CancelTimer(TimerKey("handshake", number)) in effects
        assert node.core.route(N2, DATA_CHANNEL) == (number,)
        assert repr(node.core.connections[number]).endswith("n2@127.0.0.1, undefined: ready>")

    @pytest.mark.parametrize(
        "message",
        [
            Hello(N3),
            HelloRefused(Atom("pang")),
            ClientHello(N2, UNDEFINED),
            Forward(SINK, 1),
            Unknown(1, "no message"),
        ],
    )
    def test_unexpected_message_closes_the_connection(self, message: Message) -> None:
        node = start_node()
        number = node.pop_dial(N2).connection
        node.handle(inputs.Dialled(number))

        effects = node.receive(number, message, Hello(N2))

        assert of_type(Hangup, effects) == [Hangup(number, "protocol_error")]
        assert number not in node.core.connections
        assert node.receive(number, Hello(N2)) == []

    def test_invalid_state_closes_the_connection(self) -> None:
        node = start_node()
        number = node.connect(N2, state=Atom("undefined"))

        assert of_type(Hangup, node.effects) == [Hangup(number, "protocol_error")]
        assert node.core.statistics.malformed == 1

    def test_slow_handshake_times_out(self) -> None:
        node = start_node()
        number = node.pop_dial(N2).connection
        node.handle(inputs.Dialled(number))

        effects = node.fire("handshake", number, after=10 * SECOND_NS)

        assert of_type(Hangup, effects) == [Hangup(number, "timeout")]
        assert node.fire("handshake", number) == []

    def test_abandoned_dial_that_succeeds_is_ignored(self) -> None:
        node = start_node()
        number = node.pop_dial(N2).connection
        node.handle(inputs.Leave(N2))

        assert node.handle(inputs.Dialled(number)) == []
        assert node.handle(inputs.DialFailed(number)) == []


class TestAccepting:
    def test_acceptor_sends_hello_and_responds_with_its_state(self) -> None:
        node = start_node()
        number = node.accept()
        assert written_messages(node.effects) == [Hello(N1)]

        effects = node.receive(number, ClientHello(N2, DATA_CHANNEL))

        assert written_messages(effects) == [State(UNDEFINED, node.core.state())]
        assert Connected(number, N2, DATA_CHANNEL, dialled=False) in effects
        assert node.core.route(N2, DATA_CHANNEL) == ()

    def test_data_before_the_hello_is_accepted(self) -> None:
        node = start_node()
        number = node.accept()

        assert of_type(Deliver, node.receive(number, Forward(SINK, 1))) == [Deliver(SINK, 1, None)]
        assert node.core.connections[number].phase is Phase.HEARING

    def test_peer_with_the_same_name_is_rejected(self) -> None:
        node = start_node()
        number = node.accept(N1)

        assert of_type(Hangup, node.effects) == [Hangup(number, "refused")]

    @pytest.mark.parametrize("message", [Hello(N2), State(UNDEFINED, 1), HelloRefused(1)])
    def test_acceptor_message_from_the_dialer_closes_the_connection(self, message: Message) -> None:
        node = start_node()
        number = node.accept()

        assert of_type(Hangup, node.receive(number, message)) == [Hangup(number, "protocol_error")]

    def test_second_hello_closes_the_connection(self) -> None:
        node = start_node()
        number = node.accept(N2)

        effects = node.receive(number, ClientHello(N3, UNDEFINED), Forward(SINK, 1))

        assert of_type(Hangup, effects) == [Hangup(number, "protocol_error")]
        assert of_type(Deliver, effects) == []

    def test_unknown_message_is_ignored(self) -> None:
        node = start_node()
        number = node.accept(N2)

        effects = node.receive(number, Unknown(1, "no message"))

        assert effects == [Dropped("membership", "ignored", 1, N2)]
        assert node.core.statistics.ignored == 1


class TestKeepAlive:
    def test_dialer_pings_after_the_idle_timeout(self) -> None:
        node = start_node()
        number = node.connect(N2)
        start = node.now
        assert SetTimer(TimerKey("keep_alive", number), start + 20 * SECOND_NS) in node.effects

        (ping,) = written_messages(node.fire("keep_alive", number, after=20 * SECOND_NS))
        assert isinstance(ping, Ping)
        assert (ping.node, ping.timestamp) == (N1, node.now // 1_000_000)
        node.now += 3
        assert node.receive(number, Pong(N2, ping.id, ping.timestamp)) == [Heartbeat(number, 3)]

    def test_acceptor_waits_a_quarter_longer(self) -> None:
        node = start_node()
        number = node.accept(N2)

        assert of_type(SetTimer, node.effects)[-1] == SetTimer(
            TimerKey("keep_alive", number), node.now + 25 * SECOND_NS
        )

    def test_traffic_seen_by_the_driver_postpones_the_ping(self) -> None:
        node = start_node()
        number = node.accept(N2)
        node.core.connections[number].touched = node.now + 20 * SECOND_NS

        effects = node.fire("keep_alive", number, after=25 * SECOND_NS)

        assert written_messages(effects) == []
        assert of_type(SetTimer, effects)[0].at == node.now - 5 * SECOND_NS + 25 * SECOND_NS

    def test_five_unanswered_pings_close_the_connection(self) -> None:
        node = start_node()
        number = node.connect(N2)

        node.now += 20 * SECOND_NS
        for _ in range(5):
            assert len(written_messages(node.fire("keep_alive", number))) == 1
            node.now += 10 * SECOND_NS
        effects = node.fire("keep_alive", number)

        assert of_type(Hangup, effects) == [Hangup(number, "timeout")]
        assert of_type(PeerDown, effects) == [PeerDown(S2, "timeout")]

    def test_pong_resets_the_ping_attempts(self) -> None:
        node = start_node()
        number = node.connect(N2)
        node.now += 20 * SECOND_NS
        for _ in range(12):
            (ping,) = written_messages(node.fire("keep_alive", number))
            assert isinstance(ping, Ping)
            node.receive(number, Pong(N2, ping.id, ping.timestamp))
            node.now += 20 * SECOND_NS

        assert number in node.core.connections

    def test_pong_restarts_an_idle_timeout_that_is_below_the_ping_timeout(self) -> None:
        node = start_node(ProtocolConfig(idle_timeout=SECOND_NS))
        number = node.connect(N2)
        (ping,) = written_messages(node.fire("keep_alive", number, after=SECOND_NS))

        effects = node.receive(number, Pong(N2, ping.id, ping.timestamp))

        timer = TimerKey("keep_alive", number)
        assert of_type(SetTimer, effects) == [SetTimer(timer, node.now + SECOND_NS)]

    def test_late_pong_counts_but_a_repeated_or_foreign_one_does_not(self) -> None:
        node = start_node()
        number = node.connect(N2)
        (first,) = written_messages(node.fire("keep_alive", number, after=20 * SECOND_NS))
        node.fire("keep_alive", number, after=10 * SECOND_NS)
        assert isinstance(first, Ping)

        late = Pong(N2, first.id, first.timestamp)
        assert node.receive(number, late) == [Heartbeat(number, 10 * SECOND_NS)]
        assert node.receive(number, late) == []
        assert node.receive(number, Pong(N3, first.id, first.timestamp)) == []
        assert number in node.core.connections

    def test_barrier_ping_shows_when_earlier_data_was_read(self) -> None:
        node = start_node()
        number = node.connect(N2)
        node.accept(N3)
        node.pop_dial(N2, DATA_CHANNEL)  # still being dialed
        node.now += 1
        since = node.now
        assert not node.core.unread(node.now - 2)  # an earlier barrier

        (ping,) = written_messages(node.handle(inputs.PingAll()))

        assert isinstance(ping, Ping)
        assert node.core.unread(since)
        node.now += 1
        node.receive(number, Pong(N2, ping.id, ping.timestamp))
        assert not node.core.unread(since)

    def test_only_the_last_of_several_pings_is_answered(self) -> None:
        node = start_node()
        number = node.accept(N2)

        effects = node.receive(number, Ping(N2, b"1", 1), Forward(SINK, 1), Ping(N2, b"2", 2))

        assert written_messages(effects) == [Pong(N1, b"2", 2)]

    def test_pings_from_other_nodes_or_before_the_hello_are_not_answered(self) -> None:
        node = start_node()
        number = node.accept()

        assert written_messages(node.receive(number, Ping(N2, b"1", 1))) == []
        node.receive(number, ClientHello(N2, UNDEFINED))
        assert written_messages(node.receive(number, Ping(N3, b"1", 1))) == []

    def test_oldest_unanswered_ping_is_evicted(self) -> None:
        node = start_node(ProtocolConfig(ping_attempts=2))
        number = node.connect(N2)
        pings = []
        node.now += 20 * SECOND_NS
        for _ in range(3):
            pings += written_messages(node.fire("keep_alive", number))
            node.now += 20 * SECOND_NS
            node.core.connections[number].touched = node.now
            node.now += 20 * SECOND_NS

        first = pings[0]
        assert isinstance(first, Ping)
        assert len(pings) == 3
        assert node.receive(number, Pong(N2, first.id, first.timestamp)) == []
