# SPDX-License-Identifier: Apache-2.0
"""The limits of topics, and their handling of unusual IDs."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.partisan._protocol import ProtocolConfig, broadcast_streams, topics
from heliograph.partisan._protocol.broadcast_ids import (
    DEFAULT_POSITION,
    MESSAGE,
    POSITION,
    RepairRequest,
    Stamp,
    context_of,
    parse_stamp,
)
from heliograph.partisan._protocol.broadcast_streams import Missed, Stream
from heliograph.partisan._protocol.effects import Write, WriteAll
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan._protocol.read_positions import ReadPositions
from heliograph.partisan.wire import Atom, decode
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Broadcast,
    Graft,
    IgnoredIHave,
    IHave,
    Prune,
    parse,
)
from tests.partisan.protocol.support import N1, N2, N3, SECOND_NS, TreesDriver, of_type

HOUR = 3_600 * SECOND_NS
CHAT, OTHER, DATA = Atom("chat"), Atom("other"), Atom("data")


def stamp(sequence, sender=b"sender"):
    return Stamp(MESSAGE, sender, 1, sequence, sequence, sequence - 1)


class RecordingNode(TreesDriver, topics.Listener):
    """A node with two neighbors that records what its topics deliver."""

    def __init__(self, **settings):
        super().__init__(ProtocolConfig(broadcast=PlumtreeConfig(**settings)))
        self.topics = self.trees.topics
        self.topics.listener = self
        self.gaps = []
        self.paused = set()
        self.receiving = set()
        self.connect_neighbors()

    def deliver(self, topic, encoded, message_id, stamp):
        self.delivered.append(decode(encoded))

    def missed(self, topic, missed, first):
        self.gaps.append(missed.total)

    def paused_channels(self):
        return self.paused

    def receiving_channels(self):
        return self.receiving

    def receive(self, message_id, payload=0, topic=CHAT, now=0):
        message = Broadcast(message_id, payload, topic, 0, N2, N2)
        return self.trees.received(N2, message, UNDEFINED, now)

    def fire(self, kind, now=0, times=1):
        return [effect for _ in range(times) for effect in self.trees.fired(TimerKey(kind), now)]


@pytest.mark.medium
@given(st.lists(st.integers(1, 30), min_size=1, unique=True))
def test_stream_reports_exactly_the_missing_messages(sequences):
    stream = Stream(stamp(1), 0)
    for sequence in sequences:
        stream.note(stamp(sequence), b"id", 0)
        stream.add(sequence)
    missing = max(sequences) - len(sequences)

    assert [number for number in range(32) if stream.has(number)] == sorted(sequences)
    assert stream.is_complete == (not missing)
    assert [stream.repair(1), stream.repair(1)] == [
        None,
        Missed(missing, missing) if missing else None,
    ]
    assert stream.is_complete


def test_stream_with_too_many_holes_reports_the_oldest(monkeypatch):
    monkeypatch.setattr(broadcast_streams, "_MAX_RANGES", 2)
    node = RecordingNode()
    for sequence in (1, 4, 6, 5):
        node.receive(stamp(sequence).pack())
    node.fire("repair")

    assert node.gaps == [2]
    assert not node.topics.is_repairing


def test_gap_of_several_abandoned_holes_starts_at_the_first(monkeypatch):
    monkeypatch.setattr(broadcast_streams, "_MAX_RANGES", 2)
    stream = broadcast_streams.Stream(stamp(1), started=0)

    for sequence in (1, 4, 6, 8):
        stream.add(sequence)

    assert stream.gap_start == 2


def test_missing_message_is_requested_from_heliograph_nodes_and_delivered_even_after_the_gap():
    node = RecordingNode()
    node.heliograph_peers = {N3}
    node.receive(stamp(3).pack(), 3)
    node.paused = {UNDEFINED}
    assert not of_type(Write, node.fire("repair", times=10))
    node.paused = set()

    requests = of_type(Write, node.fire("repair", times=2))
    node.receive(stamp(1).pack(), 1)
    node.fire("repair", times=5)
    assert node.gaps == []
    node.fire("repair")
    node.receive(stamp(2).pack(), 2)

    assert requests == [
        Write(3, Graft(RepairRequest(b"sender", 1, 1, 2, 0).pack(), CHAT, 0, N1, N1))
    ]
    assert (node.gaps, node.delivered) == ([1], [3, 1, 2])


def test_gap_is_not_reported_while_a_frame_is_arriving():
    node = RecordingNode()
    node.heliograph_peers = {N3}
    node.receive(stamp(2).pack())
    node.receiving = {UNDEFINED}

    requests = of_type(Write, node.fire("repair", times=60))
    assert node.gaps == []
    assert requests  # another neighbor may be faster

    node.receiving = set()
    node.fire("repair", times=5)
    assert node.gaps == [1]


def test_repair_times_out_on_a_node_without_a_listener():
    node = RecordingNode()
    node.topics.listener = topics.Listener()
    node.receive(stamp(2).pack())
    assert node.topics.is_repairing

    node.fire("repair", times=6)

    assert not node.topics.is_repairing


def test_saturated_link_delays_a_gap_for_at_most_the_retention():
    node = RecordingNode(retention=30 * SECOND_NS)
    node.receive(stamp(2).pack())
    node.receiving = {UNDEFINED}

    node.fire("repair", times=35)
    assert node.gaps == []
    node.fire("repair")
    assert node.gaps == [1]


def test_busy_or_paused_channel_does_not_delay_gaps_on_other_channels():
    node = RecordingNode()
    node.receive(stamp(2).pack())
    node.paused = {DATA}
    node.receiving = {DATA}

    node.fire("repair", times=6)

    assert node.gaps == [1]


def test_paused_channel_delays_gaps_even_if_the_subscriber_chose_another_one():
    node = RecordingNode()
    node.topics.subscribe(CHAT, DATA)
    node.receive(stamp(2).pack())  # on the default channel
    node.paused = {UNDEFINED}

    node.fire("repair", times=60)

    assert node.gaps == []


@pytest.mark.parametrize(("peer", "topic"), [(Atom("stranger"), CHAT), (N3, OTHER)])
def test_request_from_a_stranger_or_for_an_unknown_topic_is_ignored(peer, topic):
    node = RecordingNode()
    node.receive(stamp(1).pack())
    graft = Graft(RepairRequest(b"sender", 1, 1, 1, 0).pack(), topic, 0, peer, peer)

    assert node.trees.received(peer, graft, UNDEFINED, 0) == []


def test_cached_message_is_not_affected_by_changes_to_the_original():
    node = RecordingNode()
    message = {"text": ["hello"]}
    [pushed] = of_type(WriteAll, node.trees.broadcast(CHAT, message, 0, b"context"))
    message["text"].clear()
    graft = Graft(pushed.message.id, CHAT, 0, N1, N2)
    [resent] = node.trees.received(N2, graft, UNDEFINED, 0)

    assert resent.message.payload == {"text": ["hello"]}
    assert context_of(resent.message.id) == b"context"


@pytest.mark.parametrize(
    "message_id", [7, (N2, [1]), b"hgm", stamp(0).pack(), stamp(1).pack(bytes(513))]
)
def test_foreign_id_is_deduplicated_after_its_message_has_expired(message_id):
    node = RecordingNode()
    assert parse_stamp(message_id) is None
    node.receive(message_id)
    node.fire("topics", HOUR)
    node.receive(message_id, now=HOUR)

    assert (node.delivered, node.topics.size) == ([0], 0)


@pytest.mark.parametrize("new_id", [int, lambda number: stamp(1, b"%6d" % number).pack()])
def test_records_are_evicted_from_the_largest_topic(monkeypatch, new_id):
    monkeypatch.setattr(topics, "_MAX_RECORDS", 16)
    node = RecordingNode()
    node.receive(new_id(0), "quiet", OTHER)
    for number in range(100):
        node.receive(new_id(number))
    size = node.topics.size
    for topic in (OTHER, CHAT):
        node.receive(new_id(0), "again", topic)

    assert node.trees.plumtree.handlers[CHAT].records <= 16
    assert (node.delivered.count("again"), node.topics.size) == (1, size)


def test_idle_stream_is_replaced_and_idle_topic_is_released():
    node = RecordingNode()
    sent = [
        of_type(WriteAll, node.trees.broadcast(CHAT, 0, at))[0] for at in (0, SECOND_NS, 2 * HOUR)
    ]
    assert [parse_stamp(write.message.id).sequence for write in sent] == [1, 2, 1]
    assert {message_id for _, message_id in node.topics.offer(0, None)} == {sent[2].message.id}
    node.fire("topics", 3 * HOUR)
    assert node.trees.plumtree.handlers[CHAT].records == 1

    assert node.fire("topics", 4 * HOUR) == []  # not even a timer
    assert CHAT not in node.trees.plumtree.handlers


def test_subscribed_topic_keeps_its_channel_and_is_not_evicted():
    node = RecordingNode(max_topics=1)
    handlers = node.trees.plumtree.handlers
    node.receive(1)
    node.topics.subscribe(CHAT, DATA)
    node.topics.subscribe(OTHER, DATA)
    node.receive(1, topic=OTHER)
    assert handlers[CHAT].channel == handlers[OTHER].channel == DATA
    node.topics.unsubscribe(OTHER)
    node.receive(1, topic=Atom("third"))

    assert (CHAT in handlers, OTHER in handlers) == (True, False)


def test_graft_for_an_evicted_topic_ends_its_announcement():
    node = RecordingNode(max_topics=1)
    node.trees.received(N3, Prune(N2, N3), UNDEFINED, 0)
    node.receive(1)
    node.trees.broadcast(OTHER, 0, 0)
    node.trees.received(N3, Graft(1, CHAT, 1, N2, N3), UNDEFINED, 0)

    assert node.trees.plumtree.outstanding == 0


def test_heads_are_offered_again_after_announcements_were_evicted():
    node = RecordingNode(max_announcements=4)
    node.trees.lost(N2)
    node.trees.congested = lambda _: True
    node.trees.broadcast(CHAT, 0, 0)
    node.fire("topics", SECOND_NS)
    for _ in range(4):
        node.trees.broadcast(OTHER, 0, 2 * SECOND_NS)
    node.trees.congested = lambda _: False
    node.fire("topics", 3 * SECOND_NS, times=2)

    announced = set()
    for _ in range(3):
        for write in of_type(WriteAll, node.fire("lazy", 4 * SECOND_NS)):
            header = write.message
            announced.add(header.module)
            node.trees.received(N3, IHave(header.id, header.module, 0, N1, N3), UNDEFINED, 0)
    assert announced == {CHAT, OTHER}


def test_absences_are_bounded():
    node = RecordingNode(max_trees=1)
    for _ in range(20):
        node.trees.broadcast(CHAT, 0, 0)
    node.trees.lost(N2, 0)
    node.trees.lost(N3, 0)
    node.connect_neighbors()

    announced = [write.connections for write in of_type(WriteAll, node.fire("lazy"))]
    assert [sum(number in connections for connections in announced) for number in (2, 3)] == [
        16,
        20,
    ]


def test_partisan_6_address_is_accepted_for_plumtree_messages_only():
    message = Broadcast(1, b"x", CHAT, 0, N2, N2)
    tag, _, cast = message.term()
    address = Atom("partisan_bcast_chat")

    assert parse((tag, address, cast)) == message
    assert parse((tag, address, (cast[0], 1))).to == address


@pytest.mark.parametrize(("absent_since", "expected"), [(0, [1]), (SECOND_NS, [])])
def test_evicted_message_is_only_announced_if_it_arrived_during_the_absence(absent_since, expected):
    node = RecordingNode(cache_messages=1)
    node.receive(stamp(1).pack())
    node.receive(stamp(2).pack())

    offered = [parse_stamp(message_id) for _, message_id in node.topics.offer(0, absent_since)]

    assert [offer.sequence for offer in offered if offer.kind != MESSAGE] == expected


def pass_messages(effects, receiver, now):
    """Deliver what a node has written to n2, as if n2 had sent it, and return the response."""
    return [
        effect
        for write in of_type(WriteAll, effects)
        if 2 in write.connections
        for effect in receiver.trees.received(N2, replace(write.message, sender=N2), UNDEFINED, now)
    ]


def test_offering_a_missing_head_does_not_cancel_its_announcement():
    sender, receiver = RecordingNode(), RecordingNode()
    sender.topics.incarnation = b"sender"
    sender.trees.congested = lambda _: True
    sender.trees.broadcast(CHAT, "last", 0)
    sender.fire("topics", SECOND_NS)
    sender.trees.congested = lambda _: False
    pass_messages(sender.fire("lazy"), receiver, SECOND_NS)  # the graft has no effect
    receiver.fire("repair", times=6)
    assert receiver.gaps == [1]

    receiver.fire("topics", 10 * SECOND_NS)
    pass_messages(receiver.fire("lazy"), sender, 10 * SECOND_NS)
    effects = sender.fire("lazy")
    for node in (receiver, sender, receiver):
        effects = pass_messages(effects, node, 11 * SECOND_NS)

    assert receiver.delivered == ["last"]


def test_missing_head_is_offered_as_a_hint_until_it_arrives():
    relay, leaf = RecordingNode(), RecordingNode()
    head_id = stamp(1).pack(b"context")
    relay.trees.received(N3, IHave(stamp(1).pack_hint(), CHAT, 0, N3, N3), UNDEFINED, 0)
    relay.fire("topics")

    pass_messages(relay.fire("lazy"), leaf, 0)
    leaf.fire("repair", times=6)
    relay.receive(head_id)

    assert leaf.gaps == [1]
    assert set(relay.topics.offer(0, None)) == {(CHAT, head_id)}


def test_unread_offer_omits_read_messages_and_those_of_erlang_nodes():
    node = RecordingNode()
    node.receive(stamp(1).pack())
    positions = node.topics.positions(CHAT, subscriptions=1)
    node.receive(b"an Erlang node's ID")
    node.receive(stamp(2).pack())

    first_expected, *offered = node.topics.offer_unread(positions)

    assert parse_stamp(first_expected[1]).sequence == 2
    assert offered == [(CHAT, stamp(2).pack())]


def return_position(node, sequence):
    """Report that the node's predecessor has read the stream up to just before `sequence`."""
    node.topics.add_returned(CHAT, stamp(sequence)._replace(kind=POSITION))
    node.topics.add_returned(CHAT, Stamp(DEFAULT_POSITION, b"former", HOUR, 1, 0, 0))


@pytest.mark.parametrize("is_position_first", [True, False])
def test_gap_excludes_what_the_predecessor_has_read(is_position_first):
    node = RecordingNode()
    if is_position_first:
        return_position(node, 8)
    node.receive(stamp(10).pack())
    return_position(node, 8)

    node.fire("repair", times=10)

    assert node.gaps == [2]


def test_unread_messages_exclude_those_that_arrive_after_the_snapshot():
    node = RecordingNode()
    for sequence in (2, 4, 6):
        node.receive(stamp(sequence).pack())
    node.receive(stamp(1, sender=b"second").pack())
    node.receive(b"an Erlang node's ID")
    topic = node.topics.get(CHAT)
    snapshot = topic.snapshot()
    for sequence in (5, 7):
        node.receive(stamp(sequence).pack())
    return_position(node, 3)

    entries, total = topic.find_unread(snapshot)

    assert [entry.stamp for entry in entries] == [stamp(4), stamp(6)]
    assert total == 2


def test_cache_for_a_replay_includes_the_messages_of_erlang_nodes():
    node = RecordingNode()
    node.receive(b"an Erlang node's ID")
    node.trees.broadcast(CHAT, "its own", 0)

    assert [entry.id for entry in node.topics.get(CHAT).cached()] == [b"an Erlang node's ID"]


def test_only_streams_with_a_known_position_are_pinned():
    node = RecordingNode()
    node.receive(stamp(1).pack())
    node.receive(stamp(1).pack(), topic=OTHER)
    newer = stamp(1, sender=b"second")._replace(began=2 * HOUR)
    node.receive(newer.pack())
    default = Stamp(DEFAULT_POSITION, b"former", HOUR, 1, 0, 0)
    positions = ReadPositions()
    positions.add(CHAT, default)

    node.topics.pin_positions(positions)

    assert list(positions) == [(CHAT, newer._replace(kind=POSITION)), (CHAT, default)]


def test_positions_in_an_unused_topic_are_only_its_default():
    [(topic, default)] = RecordingNode().topics.positions(CHAT, subscriptions=2)

    assert (topic, default.kind, default.previous) == (CHAT, DEFAULT_POSITION, 2)


def test_positions_of_a_stranger_are_not_returned_to_it():
    node = RecordingNode()
    node.trees.lost(N2)
    default = Stamp(DEFAULT_POSITION, b"former", HOUR, 1, 0, 0)
    node.trees.received(N2, IgnoredIHave(default.pack(), CHAT, 0, N2, N2), UNDEFINED, 0)

    assert of_type(WriteAll, node.trees.reached(N2, 0)) == []
