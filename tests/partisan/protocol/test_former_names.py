# SPDX-License-Identifier: Apache-2.0
"""The former names of the protocol's methods and attributes."""

from __future__ import annotations

from heliograph.partisan.protocol import DeliveryConfig, IncomingStream, OutgoingStream
from heliograph.partisan.protocol.heliograph_marks import Identity, run_of, stream_key
from heliograph.partisan.protocol.overlay.history import NEVER, Past, keep
from heliograph.partisan.protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire.messages import UNDEFINED, Disconnection

PEER = Atom("peer@127.0.0.1")


def test_outgoing_stream_accepts_former_names() -> None:
    stream = OutgoingStream(PEER, UNDEFINED, 0, 0, DeliveryConfig(window_messages=3))
    stream.offer("keep", 1, 0)
    stream.offer("drop", 1, 0)

    assert stream.part(chosen=lambda payload: payload == "drop", into=None, now=0) == 1
    assert stream.room == 2
    assert stream.apart is stream.per_name_streams
    assert stream.spare is stream.idle_streams


def test_incoming_stream_forwards_former_attributes() -> None:
    stream = IncomingStream(PEER, UNDEFINED, 0, DeliveryConfig())
    stream.accept(1, "first")
    stream.refuse()
    stream.answered_on = 7

    assert (stream.last, stream.over, stream.apart) == (1, True, False)
    assert stream.ack_connection == 7


def test_history_accepts_former_method_and_parameter_names() -> None:
    history = Past(HyParViewConfig())

    assert history.hear(PEER, number=Disconnection(1, 1))
    history.depart(PEER, of=3, epoch=1, now=0)

    assert history.heard(PEER) == (1, 1)
    assert history.departed[PEER].epoch == 3
    assert not history.knows(PEER, repeated=NEVER)


def test_keep_evicts_the_oldest_entry() -> None:
    table = {Atom("oldest"): 1}

    keep(remembered=table, name=PEER, kept=2, limit=1)

    assert table == {PEER: 2}


def test_stream_markers_accept_former_names() -> None:
    identity = Identity(incarnation=7, actor=b"")
    base = identity.stream(1, apart=True)

    assert base == identity.stream(1, per_name=True) != identity.stream(1)
    assert run_of(stream_key(base)) == 7
