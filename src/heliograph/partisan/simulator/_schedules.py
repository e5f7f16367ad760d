# SPDX-License-Identifier: Apache-2.0
"""Randomized fault schedules, and the invariants that must hold after them.

`run_schedule` generates a schedule from a seed. While messages are being sent, nodes join, leave,
are removed, crash and restart (with or without their state, at the same or a new address),
partitions form and heal, connections break, and frames are lost or reordered. Finally, all faults
are repaired, the cluster settles, and `Outcome.violations` lists the violations of these
invariants:

*   Nodes that know each other's current spec agree on the membership. After all nodes have joined
    the same contact, they form one cluster with one entry per node.
*   Every acknowledged message has been delivered.
*   No incarnation of a node has received a message twice.
*   Messages with the same key between the same two incarnations arrive in order.
*   Every message that a running node has accepted for a member is eventually acknowledged.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from heliograph._util.public_classes import set_module
from heliograph.partisan._protocol import MEMBERSHIP, inputs
from heliograph.partisan.simulator._network import (
    MILLISECOND,
    SECOND,
    Network,
    NetworkConditions,
    SimulatedNode,
)
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec
from heliograph.partisan.wire._messages import UNDEFINED

_DATA: Final = Atom("data")
_SINK: Final = Atom("sink")
_SETTLE_TIME_NS: Final = 180 * SECOND
"""Longer than five pings on a half-open connection, the maximum backoff and a gossip round."""


class _Message(NamedTuple):
    """A test message, uniquely identified by `number`."""

    sender: str
    life: int
    receiver: str
    key: int
    number: int


@set_module("heliograph.partisan.simulator")
@dataclass(slots=True)
class Outcome:
    """The result of a schedule."""

    seed: int
    nodes: int = 0
    steps: Counter[str] = field(default_factory=Counter)
    """Number of times that each kind of step was executed."""
    accepted: int = 0
    acknowledged: int = 0
    delivered: int = 0
    retransmitted: int = 0
    duplicates: int = 0
    """Number of duplicates that were dropped."""
    violations: list[str] = field(default_factory=list)
    digest: str = ""
    """A hash of the event trace, which is equal for identical runs."""


class _Schedule:
    """Generates, runs and checks the schedule for one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)  # noqa: S311 - not cryptographic
        self.network = Network(self.rng.getrandbits(64))
        self.outcome = Outcome(seed)
        self.sent: list[_Message] = []
        self.acknowledged: set[_Message] = set()
        self.all_have_rejoined = False
        self.ports = iter(range(10_001, 60_000))
        names = [Atom(f"n{number}@127.0.0.1") for number in range(1, self.rng.randint(2, 5) + 1)]
        self.outcome.nodes = len(names)
        for name in names:
            self.network.start(self._make_spec(name))
        for name in names[1:]:
            self._join(name, names[0])

    @property
    def nodes(self) -> dict[Atom, SimulatedNode]:
        return self.network.nodes

    def run(self) -> Outcome:
        steps = {
            self._send: 12,
            self._break_connection: 2,
            self._crash: 2,
            self._restart: 3,
            self._partition: 1,
            self._heal: 2,
            self._randomize_network: 2,
            self._remove: 1,
            self._leave: 1,
            self._rejoin: 2,
        }
        self.network.run(self.rng.randint(0, 5) * SECOND)
        for _ in range(self.rng.randint(10, 60)):
            step = self.rng.choices(list(steps), list(steps.values()))[0]
            self.outcome.steps[step.__name__.removeprefix("_")] += 1
            step()
            self.network.run(int(self.rng.expovariate(1) * SECOND))
        self._repair()
        self.network.run(_SETTLE_TIME_NS)
        self._check_members()
        first, *others = sorted(self.nodes)
        for name in others:
            self._join(name, first)
            self.network.run(_SETTLE_TIME_NS // 4)
        # An old removal by a node that joined late may only have propagated now, so rejoin if
        # needed.
        for name in others:
            if self.nodes[name].spec not in self._view_of(first):
                self._join(name, first)
                self.network.run(_SETTLE_TIME_NS // 4)
        self.all_have_rejoined = True
        self._check_members()
        self._check_messages()
        self.outcome.digest = self.network.digest()
        return self.outcome

    # --- steps ---

    def _send(self) -> None:
        sender, receiver = self.rng.sample(sorted(self.nodes), 2)
        for _ in range(self.rng.choice([1, 1, 5, 40])):
            key = self.rng.randrange(3)
            life = self.nodes[sender].life
            message = _Message(sender, life, receiver, key, len(self.sent))
            channel = self.rng.choice([UNDEFINED, _DATA])
            message = message._replace(key=key + (10 if channel is _DATA else 0))
            send = inputs.Send(receiver, _SINK, message, channel, key, ack=True, size=64)
            if self.network.tell(sender, send):
                self.sent.append(message)

    def _break_connection(self) -> None:
        self.network.cut(self.rng.getrandbits(16))

    def _crash(self) -> None:
        running = self._running_nodes()
        if len(running) > 1:
            name = self.rng.choice(running)
            self._record_acknowledged(name)
            self.network.crash(name)

    def _restart(self) -> None:
        down = [name for name in sorted(self.nodes) if name not in self._running_nodes()]
        if down:
            self._start(self.rng.choice(down))

    def _partition(self) -> None:
        names = sorted(self.nodes)
        self.rng.shuffle(names)
        middle = self.rng.randint(1, len(names) - 1)
        self.network.partition(names[:middle], names[middle:])

    def _heal(self) -> None:
        self.network.heal()

    def _randomize_network(self) -> None:
        failure_rate = self.rng.choice([0.0, 0.0, 0.01, 0.05, 0.2])
        self.network.conditions = NetworkConditions(
            latency=(MILLISECOND // 5, self.rng.choice([1, 20, 300]) * MILLISECOND),
            loss=failure_rate * self.rng.random(),
            reordering=failure_rate * self.rng.random(),
            cut=failure_rate * self.rng.random() / 10,
            half_open=self.rng.choice([0.0, 0.5]),
        )

    def _remove(self) -> None:
        by, name = self.rng.sample(sorted(self.nodes), 2)
        self.network.tell(by, inputs.Leave(name))

    def _leave(self) -> None:
        self.network.tell(self.rng.choice(self._running_nodes()), inputs.Leave())

    def _rejoin(self) -> None:
        name = self.rng.choice(self._running_nodes())
        self._join(name, self._pick_contact(name))

    # --- helpers ---

    def _make_spec(self, name: Atom) -> NodeSpec:
        channels = (
            ChannelSpec(UNDEFINED),
            ChannelSpec(MEMBERSHIP),
            ChannelSpec(_DATA, self.rng.randint(1, 3)),
        )
        return NodeSpec(name, (ListenAddr("127.0.0.1", next(self.ports)),), channels)

    def _start(self, name: Atom) -> None:
        address_changed = self.rng.random() < 0.3
        remembers = self.rng.random() < 0.5
        spec = self._make_spec(name) if address_changed else self.nodes[name].spec
        self.network.start(spec, remember=remembers)
        if address_changed or not remembers:
            self._join(name, self._pick_contact(name))

    def _join(self, name: Atom, contact: Atom) -> None:
        self.network.tell(name, inputs.Join(contact, self.nodes[contact].spec.listen_addrs))

    def _running_nodes(self) -> list[Atom]:
        return [name for name in sorted(self.nodes) if self.nodes[name].core is not None]

    def _pick_contact(self, name: Atom) -> Atom:
        """Return a random contact node, preferring one that is running."""
        others = [other for other in sorted(self.nodes) if other != name]
        running = [other for other in others if self.nodes[other].core is not None]
        return self.rng.choice(running or others)

    def _repair(self) -> None:
        self.network.heal()
        self.network.conditions = NetworkConditions()
        for name in sorted(self.nodes):
            if self.nodes[name].core is None:
                self._start(name)

    # --- invariants ---

    def _check_members(self) -> None:
        """Check that nodes that know each other's current address agree on the membership."""
        views = {name: self._view_of(name) for name in sorted(self.nodes)}
        for name, view in views.items():
            visible_peers = [peer for peer in views if self.nodes[peer].spec in view]
            for other in visible_peers:
                if views[other] != view:
                    self._add_violation(
                        f"{name} sees {_format_view(view)}, {other} {_format_view(views[other])}"
                    )
            if self.all_have_rejoined and len(visible_peers) < len(views):
                self._add_violation(f"{name} sees {_format_view(view)} only")
            if self.all_have_rejoined and len(view) > len(views):
                self._add_violation(f"{name} sees a node twice: {_format_view(view)}")

    def _view_of(self, name: Atom) -> list[NodeSpec]:
        core = self.nodes[name].core
        assert core is not None
        return core.specs()

    def _record_acknowledged(self, name: Atom) -> None:
        """Record which messages of a node's current incarnation were acknowledged."""
        node = self.nodes[name]
        assert node.core is not None
        streams = list(node.core.delivery.streams())
        pending = {message for stream in streams for _, (_, message) in stream.unacknowledged()}
        self.outcome.retransmitted += sum(stream.retransmitted for stream in streams)
        self.outcome.duplicates += node.core.delivery.duplicates
        self.acknowledged.update(
            message
            for message in self.sent
            if (message.sender, message.life) == (name, node.life)
            and message not in pending
            and message not in node.lost
        )

    def _check_messages(self) -> None:
        for name, node in sorted(self.nodes.items()):
            self._record_acknowledged(name)
            assert node.core is not None
            for stream in node.core.delivery.streams():
                if len(stream):
                    self._add_violation(f"{len(stream)} messages from {name} to {stream.peer} wait")
        delivered: set[_Message] = set()
        for name, node in sorted(self.nodes.items()):
            received: dict[int, list[_Message]] = {}
            for life, _, message in node.received:
                assert isinstance(message, _Message)
                received.setdefault(life, []).append(message)
            for life, messages in received.items():
                delivered.update(messages)
                for duplicate in _find_duplicates(messages):
                    self._add_violation(f"{name}, life {life}, got {duplicate} twice")
                self._check_order(name, life, messages)
        for missing in sorted(self.acknowledged - delivered):
            self._add_violation(f"{missing} was acknowledged and never delivered")
        self.outcome.accepted = len(self.sent)
        self.outcome.acknowledged = len(self.acknowledged)
        self.outcome.delivered = len(delivered)

    def _check_order(self, name: Atom, life: int, messages: list[_Message]) -> None:
        last: dict[tuple[str, int, int], int] = {}
        for message in messages:
            lane = (message.sender, message.life, message.key)
            if last.get(lane, -1) > message.number:
                self._add_violation(f"{name}, life {life}, got {message} after number {last[lane]}")
            last[lane] = message.number

    def _add_violation(self, description: str) -> None:
        self.outcome.violations.append(description)


def _format_view(view: list[NodeSpec]) -> str:
    return ", ".join(f"{spec.name} at {spec.listen_addrs[0].port}" for spec in view)


def _find_duplicates(messages: list[_Message]) -> Iterator[_Message]:
    return (message for message, times in Counter(messages).items() if times > 1)


def run_schedule(seed: int) -> Outcome:
    """Generate a schedule from a seed, run it and return the result."""
    return _Schedule(seed).run()
