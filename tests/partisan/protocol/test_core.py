# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from heliograph.partisan._protocol import ProtocolConfig, inputs
from heliograph.partisan._protocol.acknowledged_messages import DeliveryConfig
from heliograph.partisan._protocol.effects import Deliver, SetTimer, Transmit
from heliograph.partisan._protocol.failure_detection import DetectionConfig
from heliograph.partisan._protocol.heliograph_marks import is_heliograph
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.errors import NotConnectedError, QueueFullError, UnknownNodeError
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Ack,
    AckedForward,
    Clock,
    Forward,
    Message,
    Padded,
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
    make_identity,
    make_members,
    of_type,
    written_messages,
)

BOTH = make_members(S1, S2)
UNKNOWN_CHANNEL = Atom("unknown")


def clock(number: int, source: Atom = N2) -> Clock:
    return Clock(UNDEFINED, ((source, number),))


def acked(number: int, message: Term = 1) -> AckedForward:
    return AckedForward(N2, clock(number), SINK, message)


def connected(config: ProtocolConfig | None = None, run: int | None = 99) -> CoreDriver:
    node = CoreDriver(members=BOTH, config=config)
    node.connect_all(N2, run=run)
    return node


class TestSending:
    def test_message_is_written_to_its_channel(self) -> None:
        node = connected()

        effects = node.handle(inputs.Send(N2, SINK, 1, Atom("partisan_membership")))

        (number,) = node.core.route(N2, Atom("partisan_membership"))
        assert written_messages(effects, number) == [Forward(SINK, 1)]

    def test_partition_key_selects_the_connection(self) -> None:
        node = connected()
        first, second = node.core.route(N2, DATA_CHANNEL)

        for key, number in [(0, first), (1, second), (2, first), (-1, second)]:
            effects = node.handle(inputs.Send(N2, SINK, key, DATA_CHANNEL, key))
            assert written_messages(effects, number) == [Forward(SINK, key)]

    def test_connection_is_random_without_a_partition_key(self) -> None:
        node = connected()

        chosen = set()
        for _ in range(20):
            effects = node.handle(inputs.Send(N2, SINK, 1, DATA_CHANNEL))
            chosen |= {
                number
                for number in node.core.route(N2, DATA_CHANNEL)
                if written_messages(effects, number)
            }

        assert chosen == set(node.core.route(N2, DATA_CHANNEL))

    @pytest.mark.parametrize("ack", [False, True])
    def test_unknown_channel_falls_back_to_the_default_channel(self, ack: bool) -> None:
        node = connected()
        (number,) = node.core.route(N2, UNDEFINED)

        effects = node.handle(inputs.Send(N2, SINK, 1, UNKNOWN_CHANNEL, 0, ack))

        assert len(written_messages(effects, number)) == 1

    def test_sending_to_an_unknown_node_fails(self) -> None:
        for ack in (False, True):
            with pytest.raises(UnknownNodeError, match="join it, or check the name"):
                connected().handle(inputs.Send(N3, SINK, 1, ack=ack))

    def test_plain_message_needs_a_connection(self) -> None:
        with pytest.raises(NotConnectedError, match="reconnecting"):
            CoreDriver(members=BOTH).handle(inputs.Send(N2, SINK, 1))


class TestAcknowledgedSending:
    def test_message_is_numbered_and_retained_until_acknowledged(self) -> None:
        node = connected()

        (message,) = written_messages(
            node.handle(inputs.Send(N2, SINK, 1, DATA_CHANNEL, 3, ack=True, size=7))
        )

        assert isinstance(message, AckedForward)
        ((name, number),) = message.clock.counts
        assert (message.source, name, message.to, message.message) == (N1, N1, SINK, 1)
        assert is_heliograph(number)
        stream = node.core.delivery.outgoing(N2, DATA_CHANNEL, 1)
        assert (len(stream), stream.bytes) == (1, 7)
        assert node.receive(node.accept(N2, DATA_CHANNEL), Ack(message.clock)) == []
        assert len(stream) == 0

    def test_message_is_queued_until_its_channel_opens(self) -> None:
        node = CoreDriver(members=BOTH)
        node.connect(N2)

        for index in range(3):
            assert node.handle(inputs.Send(N2, SINK, index, DATA_CHANNEL, 0, ack=True)) == []
        number = node.connect(N2, DATA_CHANNEL)

        (transmit,) = of_type(Transmit, node.effects)
        assert transmit.connection == number
        assert [payload for _, payload in transmit.messages] == [(SINK, 0), (SINK, 1), (SINK, 2)]
        assert node.core.delivery.outgoing(N2, DATA_CHANNEL, 0).retransmitted == 0

    def test_unacknowledged_message_is_retransmitted(self) -> None:
        node = connected(run=None)
        (message,) = written_messages(node.handle(inputs.Send(N2, SINK, 1, ack=True)))
        assert isinstance(message, AckedForward)

        effects = node.fire("retransmit", after=SECOND_NS)

        ((_, number),) = message.clock.counts
        (transmit,) = of_type(Transmit, effects)
        assert transmit.messages == [(number, (SINK, 1))]
        assert node.core.numbered(number, (SINK, 1)) == message
        assert of_type(SetTimer, effects) == [
            SetTimer(TimerKey("retransmit"), node.now + SECOND_NS)
        ]

    def test_message_is_not_retransmitted_without_a_connection(self) -> None:
        node = CoreDriver(members=BOTH)
        node.handle(inputs.Send(N2, SINK, 1, ack=True))

        assert of_type(Transmit, node.fire("retransmit", after=SECOND_NS)) == []

    def test_messages_for_an_unreachable_peer_do_not_block_others(self) -> None:
        node = connected(run=None)
        node.handle(inputs.Send(N2, SINK, 1, ack=True))
        node.core.delivery.outgoing(Atom("gone@127.0.0.1"), UNDEFINED, 0).offer((SINK, 2), 7, 0)

        effects = node.fire("retransmit", after=SECOND_NS)

        (transmit,) = of_type(Transmit, effects)
        assert transmit.peer == N2
        assert of_type(SetTimer, effects) == [
            SetTimer(TimerKey("retransmit"), node.now + SECOND_NS)
        ]

    def test_message_is_resent_on_the_remaining_connection(self) -> None:
        node = connected()
        first, second = node.core.route(N2, DATA_CHANNEL)
        node.handle(inputs.Send(N2, SINK, 1, DATA_CHANNEL, 1, ack=True))

        effects = node.handle(inputs.Disconnected(second, "failure"))

        (transmit,) = of_type(Transmit, effects)
        assert transmit.connection == first
        assert [payload for _, payload in transmit.messages] == [(SINK, 1)]

    def test_full_window_raises_queue_full_error(self) -> None:
        node = connected(ProtocolConfig(delivery=DeliveryConfig(window_messages=1)))
        node.handle(inputs.Send(N2, SINK, 1, ack=True))

        with pytest.raises(QueueFullError, match="are unacknowledged"):
            node.handle(inputs.Send(N2, SINK, 2, ack=True))

    def test_all_lanes_are_used_without_a_partition_key(self) -> None:
        node = connected()
        for index in range(20):
            node.handle(inputs.Send(N2, SINK, index, DATA_CHANNEL, ack=True))

        assert {stream.lane for stream in node.core.delivery.streams()} == {0, 1}


class TestReceiving:
    def test_message_is_delivered_to_its_target(self) -> None:
        node = connected()
        number = node.accept(N2)

        effects = node.receive(number, Forward(SINK, 1), Forward(Atom("other"), (1, 2)))

        assert effects == [Deliver(SINK, 1, N2), Deliver(Atom("other"), (1, 2), N2)]

    def test_padding_is_stripped(self) -> None:
        node = connected()
        padded = Padded(b"padding", 1).term()

        effects = node.receive(node.accept(N2), Forward(SINK, padded), acked(5, padded))

        assert of_type(Deliver, effects) == [Deliver(SINK, 1, N2)] * 2

    def test_erlang_messages_are_acknowledged_individually_and_not_deduplicated(self) -> None:
        node = connected()
        (back,) = node.core.route(N2, UNDEFINED)

        effects = node.receive(node.accept(N2), acked(5), acked(7), acked(5))

        assert of_type(Deliver, effects) == [Deliver(SINK, 1, N2)] * 3
        assert written_messages(effects, back) == [Ack(clock(5)), Ack(clock(7)), Ack(clock(5))]

    def test_acknowledgment_uses_the_same_channel(self) -> None:
        node = connected()

        effects = node.receive(node.accept(N2, DATA_CHANNEL), acked(5))

        assert written_messages(effects, node.core.route(N2, DATA_CHANNEL)[0]) == [Ack(clock(5))]

    def test_heliograph_messages_are_deduplicated_and_acknowledged_cumulatively(self) -> None:
        node = connected()
        base = make_identity(7).stream(1)
        number = node.accept(N2)
        (back,) = node.core.route(N2, UNDEFINED)

        effects = node.receive(
            number, *[acked(base + index, index) for index in (1, 3, 1, 2, 2, 5)]
        )

        assert of_type(Deliver, effects) == [Deliver(SINK, each, N2) for each in (1, 2, 3)]
        assert written_messages(effects, back) == [Ack(clock(base + 3))]

    def test_acknowledgment_waits_for_the_connection_to_a_new_peer(self) -> None:
        node = CoreDriver(members=BOTH)

        assert node.receive(node.accept(N2), acked(5)) == [Deliver(SINK, 1, N2)]

        back = node.connect(N2)
        assert Ack(acked(5).clock) in written_messages(node.effects, back)

    def test_responses_beyond_the_queue_limit_are_counted(self) -> None:
        node = CoreDriver(members=BOTH, config=ProtocolConfig(max_monitors=2))

        node.receive(node.accept(N2), acked(5), acked(6), acked(7))

        node.connect(N2)
        acks = [message for message in written_messages(node.effects) if isinstance(message, Ack)]
        assert acks == [Ack(acked(5).clock), Ack(acked(6).clock)]
        assert node.core.statistics.unroutable == 1

    def test_acknowledgment_for_an_unreachable_peer_is_dropped(self) -> None:
        node = CoreDriver(members=BOTH)
        inbound = node.accept(N2)
        node.handle(inputs.DialFailed(node.pop_dial(N2).connection))

        effects = node.receive(inbound, acked(5))

        assert effects == [Deliver(SINK, 1, N2)]
        assert node.core.statistics.unroutable == 1

    @pytest.mark.parametrize(
        "odd",
        [
            AckedForward(N2, Clock(UNDEFINED, ()), SINK, 1),
            AckedForward(N2, Clock(Atom("label"), ((N1, 1), (N2, 2))), SINK, 1),
        ],
    )
    def test_unusual_clock_is_echoed_unchanged(self, odd: AckedForward) -> None:
        node = connected()

        effects = node.receive(node.accept(N2), odd)

        assert written_messages(effects) == [Ack(odd.clock)]

    def test_senders_beyond_the_limit_are_not_acknowledged(self) -> None:
        node = connected(ProtocolConfig(delivery=DeliveryConfig(incoming_sources=1)))
        node.receive(node.accept(N2), acked(make_identity(7).stream(1) + 1))
        message = AckedForward(N3, clock(make_identity(8).stream(1) + 1, N3), SINK, 1)

        assert node.receive(node.accept(N3), message) == []


class TestUnexpectedInput:
    def test_acknowledgment_of_an_unknown_message_is_ignored(self) -> None:
        node = connected()

        assert node.receive(node.accept(N2), Ack(clock(5))) == []

    def test_input_for_a_closed_connection_is_ignored(self) -> None:
        node = connected()
        messages: list[Message] = [Forward(SINK, 1)]

        assert node.receive(1_000, *messages) == []
        assert node.fire("keep_alive", 1_000) == []
        assert node.handle(inputs.Disconnected(1_000)) == []


def test_in_seconds_converts_only_durations() -> None:
    quick = ProtocolConfig.in_seconds(
        idle_timeout=2.5, ping_attempts=3, detection=DetectionConfig.in_seconds(suspicion=2)
    )

    assert quick.idle_timeout == 2_500_000_000
    assert quick.ping_attempts == 3
    assert quick.detection == DetectionConfig(suspicion=2_000_000_000)
    assert HyParViewConfig.in_seconds(check_interval=None) == HyParViewConfig(check_interval=None)
    with pytest.raises(TypeError, match="idle"):
        ProtocolConfig.in_seconds(idle=1)


def test_touch_records_the_time_of_activity() -> None:
    node = connected()
    number = node.accept(N2)

    node.core.touch(number, 5)

    assert node.core.connections[number].touched == 5
