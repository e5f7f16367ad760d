# SPDX-License-Identifier: Apache-2.0
"""Broadcast guarantees as invariants of seeded simulations with restarts and partitions."""

from __future__ import annotations

import random
from collections import Counter, defaultdict

import pytest

from heliograph.partisan import HyParView, ProtocolConfig
from heliograph.partisan._protocol import MEMBERSHIP, inputs
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan._protocol.topics import Listener
from heliograph.partisan.simulator._network import MILLISECOND, SECOND, Network, NetworkConditions
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec, decode
from heliograph.partisan.wire._messages import UNDEFINED

CHANNELS = (ChannelSpec(UNDEFINED), ChannelSpec(MEMBERSHIP))
BUSY, QUIET = Atom("busy"), Atom("quiet")
AMPLE = {"retention": 1_800}
TIGHT = {"retention": 20, "cache_messages": 12, "cache_bytes": 40_000}


class Subscriber(Listener):
    """Subscribes to all topics for one run of a node."""

    def __init__(self, network):
        self.network = network
        self.started = network.now
        self.received = []
        self.gaps = defaultdict(list)  # times and counts by topic

    def deliver(self, topic, encoded, message_id, stamp):
        message = decode(encoded)
        assert message["topic"] == topic
        self.received.append(message["number"])

    def missed(self, topic, missed, first):
        self.gaps[topic].append((self.network.now, missed.total))


class Cluster:
    def __init__(self, seed, size=3, overlay=None, **settings):
        self.random = random.Random(seed)
        self.config = PlumtreeConfig.in_seconds(**settings)
        self.network = Network(seed, config=ProtocolConfig(broadcast=self.config), overlay=overlay)
        self.specs = {
            name: NodeSpec(name, (ListenAddr("127.0.0.1", port),), CHANNELS)
            for port in range(1, size + 1)
            for name in [Atom(f"n{port}@127.0.0.1")]
        }
        self.running = {}
        self.sent = []  # the topic, time and sender of each message, by number
        for name in self.specs:
            self.start(name)
        self.run(5)

    def core(self, name):
        return self.network.nodes[name].core

    def run(self, seconds):
        self.network.run(int(seconds * SECOND))
        for name in self.running:
            assert 0 <= self.core(name).trees.topics.size <= self.config.cache_bytes

    def start(self, name, *, join=True):
        self.network.start(self.specs[name])
        self.running[name] = self.core(name).trees.topics.listener = Subscriber(self.network)
        if join:
            self.join(name)

    def join(self, name):
        for other in self.running:
            self.network.tell(name, inputs.Join(other, self.specs[other].listen_addrs))

    def kill(self, name):
        self.network.crash(name)
        del self.running[name]

    def send(self, name, topic, count=1):
        first = len(self.sent)
        for number in range(first, first + count):
            self.sent.append((topic, self.network.now, self.running[name]))
            self.network.tell(name, inputs.Broadcast(topic, {"topic": topic, "number": number}))
        return set(range(first, first + count))

    def check(self):
        """Check the invariants, and return the number of messages that were lost and reported."""
        subscribers = [*self.running.values()]
        # If a sender dies before any surviving node has its message, nobody can know about it.
        surviving = {number for peer in subscribers for number in peer.received}
        surviving |= {
            number for number, (_, _, sender) in enumerate(self.sent) if sender in subscribers
        }
        lost = 0
        for subscriber in subscribers:
            received = Counter(subscriber.received)
            assert set(received.values()) <= {1}, "a message was delivered twice"
            for number in surviving:
                topic, sent_at, sender = self.sent[number]
                if sender is subscriber:
                    assert number not in received
                elif sent_at >= subscriber.started and number not in received:
                    lost += 1
                    assert any(time > sent_at for time, _ in subscriber.gaps[topic]), (
                        number,
                        topic,
                    )
        return lost

    def gap_count(self):
        return sum(
            len(gaps) for subscriber in self.running.values() for gaps in subscriber.gaps.values()
        )

    # --- random steps ---

    def publish(self):
        awake = [
            name for name in self.running if self.network.nodes[name].stalled <= self.network.now
        ]
        for name in self.random.sample(awake, min(len(awake), 1)):
            self.send(name, BUSY, self.random.choice([0, 1, 30]))
            for _ in range(self.random.choice([1, 8])):
                self.send(name, Atom(f"room{self.random.randrange(60)}"))

    def crash(self):
        if len(self.running) > 1:
            self.kill(self.random.choice([*self.running]))

    def restart(self):
        for name in [candidate for candidate in self.specs if candidate not in self.running][:1]:
            self.start(name)

    def freeze(self):
        name = self.random.choice([*self.running])
        if self.network.nodes[name].stalled <= self.network.now:
            self.network.stall(name, self.random.choice([2, 30, 100]) * SECOND)

    def split(self):
        names = self.random.sample([*self.specs], len(self.specs))
        self.network.partition(names[: self.random.randrange(1, len(names))])

    def cut(self):
        self.network.cut(self.random.getrandbits(16))

    def wait(self):
        self.run(self.random.choice([10, 90]))

    def lose_frames(self):
        share = self.random.choice([0.0, 0.1])
        self.network.conditions = NetworkConditions(
            loss=share, reordering=share, half_open=5 * share
        )


def simulate(seed, settings, overlay=None):
    cluster = Cluster(seed, random.Random(seed).randint(3, 5), overlay, **settings)
    steps = [cluster.publish] * 6 + [cluster.crash, cluster.restart, cluster.restart, cluster.wait]
    steps += [cluster.freeze, cluster.split, cluster.network.heal, cluster.cut, cluster.lose_frames]
    for _ in range(30):
        cluster.random.choice(steps)()
        cluster.run(cluster.random.expovariate(1))
    cluster.network.conditions = NetworkConditions()
    cluster.network.heal()
    cluster.run(100)
    for name in cluster.running:
        cluster.join(name)
    cluster.run(150)
    return cluster


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_subscriber_gets_each_message_once_or_a_gap(seed):
    simulate(seed, TIGHT).check()


@pytest.mark.slow
@pytest.mark.parametrize("overlay", [None, HyParView(HyParViewConfig(active=3)).overlay])
def test_invariants_hold_for_many_seeds(overlay):
    assert sum(simulate(seed, TIGHT, overlay).check() for seed in range(3, 12)) > 100


@pytest.mark.slow
def test_nothing_is_lost_within_the_cache_limits():
    assert sum(simulate(seed, AMPLE).check() for seed in range(12, 18)) == 0


def disconnected(cluster, name):
    """Partition a node, and wait until its connections have timed out."""
    cluster.network.partition([name])
    cluster.run(90)
    assert not cluster.core(name).trees.plumtree.neighbors


def test_gap_has_the_exact_count_after_the_retention_has_passed():
    cluster = Cluster(1, 2, retention=20)
    a, b = cluster.specs
    cluster.send(a, QUIET, 2)
    cluster.run(1)
    disconnected(cluster, b)
    cluster.send(a, QUIET, 7)
    cluster.run(40)
    assert cluster.core(a).trees.topics.size == 0
    cluster.network.heal()
    cluster.run(30)

    assert cluster.check() == 7
    assert [count for _, count in cluster.running[b].gaps[QUIET]] == [7]


@pytest.mark.medium
def test_busy_topic_does_not_evict_a_quiet_one_while_a_node_restarts():
    cluster = Cluster(1, 2, cache_bytes=100_000)
    a, b = cluster.specs
    cluster.kill(b)
    cluster.run(1)
    quiet = cluster.send(a, QUIET, 50)
    cluster.send(a, BUSY, 1_000)
    cluster.run(1)
    cluster.start(b)
    cluster.run(20)

    assert quiet <= set(cluster.running[b].received)
    assert [*cluster.running[b].gaps] == [BUSY]


@pytest.mark.medium
def test_messages_sent_before_joining_reach_every_node():
    cluster = Cluster(1)
    a, *others = cluster.specs
    cluster.kill(a)
    cluster.network.nodes[a].persisted = None
    cluster.network.partition([a])
    cluster.start(a, join=False)
    sent = cluster.send(a, QUIET, 40)
    cluster.network.heal()
    cluster.join(a)
    cluster.run(15)

    assert [set(cluster.running[name].received) for name in others] == [sent, sent]
    assert cluster.gap_count() == 0


def test_new_node_gets_no_gap_or_replay_for_expired_messages():
    cluster = Cluster(1, 2, retention=20)
    a, b = cluster.specs
    cluster.send(a, QUIET, 30)
    cluster.run(40)
    cluster.kill(b)
    cluster.start(b)
    cluster.run(20)
    sent = cluster.send(a, QUIET)
    cluster.run(20)

    assert set(cluster.running[b].received) == sent
    assert cluster.gap_count() == 0


def test_old_messages_are_not_passed_on_through_a_chain_of_restarts():
    cluster = Cluster(1, 2, retention=20)
    a, b = cluster.specs
    cluster.send(a, QUIET, 3)
    for name in (b, a) * 4:
        cluster.run(6)
        cluster.kill(name)
        cluster.start(name)
    cluster.run(6)

    assert [subscriber.received for subscriber in cluster.running.values()] == [[], []]


@pytest.mark.medium
def test_lost_messages_of_an_older_stream_are_requested_back_to_the_start_of_the_node():
    cluster = Cluster(1, 2)
    a, b = cluster.specs
    cluster.send(a, BUSY, 5)
    cluster.run(200)  # too old to be offered
    cluster.core(a).trees.topics.offer = lambda *_: []
    cluster.kill(b)
    cluster.start(b)
    cluster.run(5)
    cluster.network.conditions = NetworkConditions(loss=1)
    sent = cluster.send(a, BUSY, 40)
    cluster.network.conditions = NetworkConditions()
    sent |= cluster.send(a, BUSY)
    cluster.run(10)

    assert set(cluster.running[b].received) == sent
    assert cluster.gap_count() == 0


@pytest.mark.medium
def test_thousand_topics_are_delivered_and_then_release_their_memory_and_traffic():
    cluster = Cluster(1, 2, retention=30)
    a, b = cluster.specs
    for number in range(1_000):
        cluster.send(a, Atom(f"room{number}"))
    cluster.run(15)
    assert len(cluster.running[b].received) == 1_000

    for _ in range(60):
        cluster.network.run(500 * MILLISECOND)
        assert [cluster.core(name).trees.plumtree.outstanding for name in (a, b)] == [0, 0]
    assert [cluster.core(name).trees.topics.size for name in (a, b)] == [0, 0]


@pytest.mark.medium
def test_topics_beyond_the_limit_are_delivered_once():
    cluster = Cluster(1, max_topics=10)
    a, b, c = cluster.specs
    for number in range(40):
        cluster.send((a, b)[number % 2], Atom(f"room{number}"))
        cluster.run(0.05)
    cluster.run(60)

    assert cluster.check() == cluster.gap_count() == 0
    assert len(cluster.core(c).trees.topics) == 10
