# SPDX-License-Identifier: Apache-2.0
"""SCAMP membership: partial views that converge to a size of about (c + 1) log n.

This implements Ganesh, Kermarrec and Massoulié, "SCAMP: peer-to-peer lightweight membership
service for large-scale group communication" (NGC 2001). Version 2 follows the 2003 paper in IEEE
Transactions on Computers. A subscription takes a random walk, and each node keeps it with a
probability that decreases with its view size. Views are asymmetric: B can be in A's view without
A being in B's. SCAMP doesn't replace failed nodes, and detects failures more slowly than HyParView,
because a node doesn't know which peers could confirm a suspicion.

| message                         | receiver's action                                           |
| ------------------------------- | ----------------------------------------------------------- |
| `forward_subscription`          | keep the subscription, or forward it to a random neighbor   |
| `keep_subscription`             | version 2: add the sender to the InView                     |
| `ping`                          | connect back to the sender, so that responses can reach it; |
|                                 | a node that receives no pings resubscribes                  |
| `remove_subscription`           | remove the node, and notify the neighbors                   |
| `replace_subscription`          | version 2: replace a leaving node with another              |
| `bootstrap_remove_subscription` | version 2: if it names this node, unsubscribe and leave     |

The wire format is Erlang Partisan's. Erlang Partisan keeps each subscription with a fixed
probability of 0.4, and its contact nodes treat a new subscription like a forwarded one.
`ScampConfig.emulate_erlang` selects that behavior.

Erlang Partisan's version 1 crashes and loses its whole view when it learns that a node in the
view has left. That message is therefore not sent to Erlang nodes, which keep the node in their
views as if it had failed.
"""

from __future__ import annotations

import warnings
from abc import abstractmethod
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final
lazy from random import Random

from heliograph._util.public_classes import set_module
from heliograph.erlang._terms import term_map
from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.history import insert_bounded
from heliograph.partisan._protocol.time_units import Nanoseconds, Timed
from heliograph.partisan.overlay import (
    CancelTimer,
    Connect,
    Dropped,
    Effect,
    Hangup,
    Input,
    Left,
    NeighborDown,
    NeighborUp,
    Overlay,
    Send,
    SetTimer,
    kind_of,
)
from heliograph.partisan.wire import Atom, NodeSpec, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    BootstrapRemoveSubscription,
    ForwardSubscription,
    KeepSubscription,
    Message,
    RemoveSubscription,
    ReplaceSubscription,
    ScampPing,
)

_SECOND: Final = 1_000_000_000
_MILLION: Final = 1_000_000
_PERIODIC: Final = "periodic"
_ERLANG_KEEP_PROBABILITY: Final = 0.4
_SENDER_CHECKED: Final = frozenset({ScampPing, KeepSubscription})


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class ScampConfig(Timed):
    """SCAMP timing and limits. Times are `timedelta` or nanoseconds."""

    copies: int = 5
    """The paper's c: extra copies of a new subscription, beyond one per neighbor. Erlang Partisan
    also uses 5."""
    interval: Nanoseconds = 10 * _SECOND
    """Interval for pinging all neighbors; Erlang Partisan's `periodic_interval`."""
    isolation_timeout: Nanoseconds = 100 * _SECOND
    """Time without a ping after which a node resubscribes; ten intervals, as in Erlang Partisan. A
    node that was never pinged resubscribes after two, since its subscription may have been lost."""
    max_forwards: int = 10
    """Maximum number of times that a node forwards the same subscription, as in the paper."""
    max_view_size: int = 10_000
    """Maximum view size. Views normally stay far smaller."""
    emulate_erlang: bool = False
    """Whether to emulate Erlang Partisan. Subscriptions are then kept with a fixed probability, the
    joining node sends the contact's subscription to its own neighbors, and the contact doesn't fan
    out. A subscription may be forwarded to any neighbor, even the subscriber."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.max_view_size < 1 or self.copies < 0:
            warnings.warn("ScampConfig needs max_view_size >= 1 and copies >= 0", stacklevel=3)


@dataclass(slots=True)
class ScampStatistics:
    """Cumulative counters."""

    kept: int = 0
    """Subscriptions kept here."""
    passed: int = 0
    """Subscriptions forwarded."""
    dropped: int = 0
    """Subscriptions dropped because they exceeded `max_forwards`."""
    renewed: int = 0
    """Resubscriptions by this node."""
    forged: int = 0
    """Messages dropped because their sender field didn't match the connection's peer."""
    unknown: int = 0
    """Messages dropped because their type is unknown."""


class _Scamp(Overlay):
    """The logic shared by both SCAMP versions.

    Args:
        actor: The actor field of the handshake state, which Erlang nodes ignore.
        system_offset: Unix time in nanoseconds at which `now` is 0.

    Attributes:
        in_view: The paper's InView: nodes known to have this node in their view. Version 2 only.
    """

    reaches_all = True
    _copies_reduction = 0

    def __init__(
        self,
        spec: NodeSpec,
        *,
        random: Random,
        config: ScampConfig | None = None,
        actor: bytes = b"",
        system_offset: int = 0,
    ) -> None:
        self.spec = spec
        self.config: ScampConfig = config if config is not None else ScampConfig()
        self.neighbors: dict[Atom, NodeSpec] = {}
        self.in_view: dict[Atom, NodeSpec] = {}
        self.statistics: ScampStatistics = ScampStatistics()
        self._random = random
        self._actor = actor
        self._system_offset = system_offset
        self._pinged_at: int | None = None  # time of the last ping received
        self._last_contact_at: int | None = None  # time of the last ping or join
        self._contacts: dict[Atom, NodeSpec] = {}
        # Nodes that have pinged or joined this one, so it is in their views. The latest is last.
        self._holders: dict[Atom, NodeSpec] = {}
        self._forward_counts: dict[Atom, int] = {}  # by subscriber, in the current interval
        self._has_left = False

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case on.Received(peer, message):
                return self._on_message(peer, message, now)
            case on.Fired(timer):
                return self._tick(now) if timer == _PERIODIC else []
            case on.Join(contact):
                self._last_contact_at = now
                return [*self._resume(now), *self._join(contact)]
            case on.Lost(peer, reason):
                return self._on_lost(peer, reason)
            case on.Leave(node):
                return self._leave(self.spec if node is None else node)
            case on.Start():
                return [SetTimer(_PERIODIC, now + self.config.interval)]
            case _:
                return []

    def _resume(self, now: int) -> list[Effect]:
        """Restart the periodic timer if this node has left its previous cluster."""
        if not self._has_left:
            return []
        self._has_left = False
        return [SetTimer(_PERIODIC, now + self.config.interval)]

    def _join(self, contact: NodeSpec) -> list[Effect]:
        if contact.name == self.spec.name:
            return []
        self._contacts[contact.name] = contact
        others = list(self.neighbors.values())  # may already include the contact
        effects = self._add_to_view(contact)
        effects.append(Send((contact,), ForwardSubscription(self.spec)))
        if self.config.emulate_erlang and others:
            extra_targets = self._random.sample(others, min(self._copy_count(), len(others)))
            effects += [*self._forward(contact, others), *self._forward(contact, extra_targets)]
        return effects

    def _on_lost(self, peer: Atom, reason: str) -> list[Effect]:
        effects = self._remove(peer, reason)
        self._holders.pop(peer, None)
        if effects and not self.neighbors and self._holders and not self.config.emulate_erlang:
            return [*effects, *self._resubscribe()]
        return effects

    def _resubscribe(self) -> list[Effect]:
        """Rejoin through the latest holder, or else through the latest contact."""
        candidates = self._holders or self._contacts
        if not candidates:
            return []
        self.statistics.renewed += 1
        return self._join(next(reversed(candidates.values())))

    def _tick(self, now: int) -> list[Effect]:
        self._forward_counts.clear()
        effects: list[Effect] = [SetTimer(_PERIODIC, now + self.config.interval)]
        if not self.neighbors:
            return [*effects, *self._resubscribe()]
        if self._is_isolated(now) and (contacts := self._sample(1)):
            self.statistics.renewed += 1
            effects.append(Send(tuple(contacts), ForwardSubscription(self.spec)))
        effects.append(Send(tuple(self.neighbors.values()), ScampPing(self.spec)))
        return effects

    def _is_isolated(self, now: int) -> bool:
        """Return whether this node is probably not in any other node's view."""
        since = self._last_contact_at
        isolation_timeout = self.config.isolation_timeout
        if self.config.emulate_erlang:
            since = self._pinged_at
        elif not self._is_kept():
            isolation_timeout = min(isolation_timeout, 2 * self.config.interval)
        return since is not None and now - since > isolation_timeout

    def _is_kept(self) -> bool:
        """Return whether a node has ever kept this one's subscription."""
        return self._pinged_at is not None

    # --- messages ---

    def _on_message(self, peer: Atom | None, message: Message, now: int) -> list[Effect]:
        if type(message) in _SENDER_CHECKED and peer is not None:
            assert isinstance(message, ScampPing | KeepSubscription)
            if message.spec.name != peer:
                self.statistics.forged += 1
                return [Dropped(peer, kind_of(message), "forged")]
        match message:
            case ForwardSubscription(spec) if spec.name == peer:
                self._record_holder(spec)
                return [*self._resume(now), *self._on_subscription(peer, spec)]
            case _ if self._has_left:
                return []  # the sender doesn't know yet that this node has left
            case ForwardSubscription(spec):
                return self._on_subscription(peer, spec)
            case ScampPing(spec):
                self._pinged_at = self._last_contact_at = now
                return self._on_ping(spec)
            case RemoveSubscription(spec):
                return self._on_unsubscription(spec)
            case _:
                return self._on_other_message(peer, message)

    def _on_ping(self, spec: NodeSpec) -> list[Effect]:
        """Connect back to a node that sent a ping, so that responses can reach it."""
        self._record_holder(spec)
        if spec.name in self.neighbors or self.config.emulate_erlang:
            return []
        return [Connect((spec,), 3 * self.config.interval)]

    def _record_holder(self, spec: NodeSpec) -> None:
        insert_bounded(self._holders, spec.name, spec, self.config.max_view_size)

    def _on_subscription(self, peer: Atom | None, spec: NodeSpec) -> list[Effect]:
        name = spec.name
        if peer == name and not self.config.emulate_erlang:
            return self._fan_out(spec)
        is_in_view = name in self.neighbors or name == self.spec.name
        if not is_in_view and self._random.random() < self._keep_probability():
            return self._accept_subscription(spec)
        count = self._forward_counts.get(name, 0) + 1
        if count > self.config.max_forwards:
            self.statistics.dropped += 1
            return []
        self._forward_counts[name] = count
        if len(self._forward_counts) > self.config.max_view_size:
            del self._forward_counts[next(iter(self._forward_counts))]
        exclude = () if self.config.emulate_erlang else (name,)
        return self._forward(spec, self._sample(1, *exclude))

    def _fan_out(self, spec: NodeSpec) -> list[Effect]:
        """Forward a new subscription to all neighbors, plus extra copies to random ones."""
        others = [neighbor for neighbor in self.neighbors.values() if neighbor.name != spec.name]
        if not others:
            return self._accept_subscription(spec)
        extra_targets = self._random.choices(others, k=self._copy_count())
        return [*self._forward(spec, others), *self._forward(spec, extra_targets)]

    def _copy_count(self) -> int:
        return max(0, self.config.copies - self._copies_reduction)

    def _forward(self, spec: NodeSpec, to: list[NodeSpec]) -> list[Effect]:
        self.statistics.passed += len(to)
        return [Send(tuple(to), ForwardSubscription(spec))] if to else []

    def _keep_probability(self) -> float:
        if len(self.neighbors) >= self.config.max_view_size:
            return 0.0
        return (
            _ERLANG_KEEP_PROBABILITY
            if self.config.emulate_erlang
            else 1 / (1 + len(self.neighbors))
        )

    def _accept_subscription(self, spec: NodeSpec) -> list[Effect]:
        self.statistics.kept += 1
        return self._add_to_view(spec)

    def _on_unsubscription(self, spec: NodeSpec) -> list[Effect]:
        if spec.name == self.spec.name:
            return self._leave_cluster(removed=True)
        if spec.name not in self.neighbors:
            self._forget(spec.name)
            return []
        effects = self._remove_departed(spec.name)
        others = tuple(self.neighbors.values())
        return [Send(others, RemoveSubscription(spec)), *effects] if others else effects

    def _leave_cluster(self, *, removed: bool, notified: Collection[Atom] = ()) -> list[Effect]:
        """Disconnect from all nodes and forget them.

        Args:
            removed: Whether another node has removed this one.
            notified: The nodes that the caller has sent a leave notice.
        """
        effects: list[Effect] = []
        # Without a notice, a holder would assume a failure and might rejoin through this node.
        uninformed = {name: spec for name, spec in self._holders.items() if name not in notified}
        if self.config.emulate_erlang:
            uninformed = {}
        if uninformed:
            effects.append(Send(tuple(uninformed.values()), RemoveSubscription(self.spec)))
        recipients = [*notified, *uninformed]
        effects += [Hangup(name, "leave") for name in recipients if name not in self.neighbors]
        for name, spec in self.neighbors.items():
            effects += [Hangup(name, "leave"), NeighborDown(spec, "leave")]
        self.neighbors = {}
        self.in_view = {}
        self._contacts = {}
        self._holders = {}
        self._forward_counts = {}
        self._pinged_at = self._last_contact_at = None
        self._has_left = True
        return [*effects, CancelTimer(_PERIODIC), Left(removed)]

    def _drop_unknown(self, peer: Atom | None, message: Message) -> list[Effect]:
        self.statistics.unknown += 1
        return [Dropped(peer, kind_of(message), "unknown")]

    # --- the view ---

    def _add_to_view(self, spec: NodeSpec) -> list[Effect]:
        was_in_view = spec.name in self.neighbors
        self.neighbors[spec.name] = spec
        return [] if was_in_view else [NeighborUp(spec)]

    def _remove(self, name: Atom, reason: str) -> list[Effect]:
        spec = self.neighbors.pop(name, None)
        return [] if spec is None else [NeighborDown(spec, reason)]

    def _remove_departed(self, name: Atom) -> list[Effect]:
        self._forget(name)
        return [*self._remove(name, "leave"), Hangup(name, "leave")]

    def _forget(self, name: Atom) -> None:
        """Stop considering a node for resubscriptions, which would bring it back after a leave."""
        self._contacts.pop(name, None)
        self._holders.pop(name, None)

    def _sample(self, count: int, *exclude: Atom) -> list[NodeSpec]:
        names = [name for name in self.neighbors if name not in exclude]
        chosen = self._random.sample(names, min(count, len(names)))
        return [self.neighbors[name] for name in chosen]

    def _timestamp(self) -> Term:
        """Return the time of the last ping in the format of `erlang:timestamp()`."""
        if self._pinged_at is None:
            return UNDEFINED
        seconds, rest = divmod((self._system_offset + self._pinged_at) // 1_000, _MILLION)
        return (*divmod(seconds, _MILLION), rest)

    # --- version-specific hooks ---

    @abstractmethod
    def _leave(self, node: NodeSpec) -> list[Effect]: ...

    @abstractmethod
    def _on_other_message(self, peer: Atom | None, message: Message) -> list[Effect]: ...


class ScampV1(_Scamp):
    """SCAMP version 1, in which a leaving node is simply removed from other views."""

    def state(self) -> Term:
        """Return the state that a connecting node gets: `{scamp_v1, Actor, View, LastPing}`."""
        view = (self.spec, *self.neighbors.values())
        view_set = term_map([(spec.term(), []) for spec in view])
        return Atom("scamp_v1"), self._actor, view_set, self._timestamp()

    def _accept_subscription(self, spec: NodeSpec) -> list[Effect]:
        # A subscriber that is still in the view has restarted before its loss was reported, perhaps
        # at a new address. Version 2 reconnects by sending `keep_subscription`.
        reconnect = [Connect((spec,))] if spec.name in self.neighbors else []
        return [*super()._accept_subscription(spec), *reconnect]

    def _leave(self, node: NodeSpec) -> list[Effect]:
        others = tuple(self.neighbors.values())
        effects: list[Effect] = [Send(others, RemoveSubscription(node))] if others else []
        if node.name == self.spec.name:
            return [*effects, *self._leave_cluster(removed=False, notified=self.neighbors)]
        return [*effects, *self._remove_departed(node.name)]

    def _on_other_message(self, peer: Atom | None, message: Message) -> list[Effect]:
        return self._drop_unknown(peer, message)


class ScampV2(_Scamp):
    """SCAMP version 2, in which a leaving node hands its neighbors over to its InView."""

    _copies_reduction = 1

    def state(self) -> Term:
        """Return the handshake state, which includes both the partial view and the InView."""
        view = [spec.term() for spec in (*reversed(self.neighbors.values()), self.spec)]
        in_view_terms = [spec.term() for spec in reversed(self.in_view.values())]
        own_term = self.spec.term()
        return Atom("scamp_v2"), own_term, self._actor, view, in_view_terms, self._timestamp()

    def _is_kept(self) -> bool:
        return super()._is_kept() or bool(self.in_view)

    def _accept_subscription(self, spec: NodeSpec) -> list[Effect]:
        return [*super()._accept_subscription(spec), Send((spec,), KeepSubscription(self.spec))]

    def _leave(self, node: NodeSpec) -> list[Effect]:
        others = tuple(self.neighbors.values())
        message = BootstrapRemoveSubscription(node)
        effects: list[Effect] = [Send(others, message)] if others else []
        if node.name == self.spec.name:
            effects += self._hand_over(removed=False)
        return effects

    def _on_other_message(self, peer: Atom | None, message: Message) -> list[Effect]:
        match message:
            case KeepSubscription(spec):
                self.in_view[spec.name] = spec
                if len(self.in_view) > self.config.max_view_size:
                    del self.in_view[next(iter(self.in_view))]
                return []
            case BootstrapRemoveSubscription(spec):
                return self._hand_over(removed=True) if spec.name == self.spec.name else []
            case ReplaceSubscription(spec, replacement):
                return self._replace(spec, replacement)
            case _:
                return self._drop_unknown(peer, message)

    def _hand_over(self, *, removed: bool) -> list[Effect]:
        """Unsubscribe: most InView nodes replace this node with a neighbor; the rest remove it."""
        in_view = list(self.in_view.values())
        view = list(self.neighbors.values())
        replaced = max(0, len(in_view) - (self.config.copies - 1)) if view else 0
        effects: list[Effect] = [
            Send((holder,), ReplaceSubscription(self.spec, view[index % len(view)]))
            for index, holder in enumerate(in_view[:replaced])
        ]
        if in_view[replaced:]:
            rest = tuple(in_view[replaced:])
            effects.append(Send(rest, RemoveSubscription(self.spec)))
        return [*effects, *self._leave_cluster(removed=removed, notified=self.in_view)]

    def _replace(self, spec: NodeSpec, replacement: NodeSpec) -> list[Effect]:
        if spec.name not in self.neighbors:
            self._forget(spec.name)
            return []
        effects = self._remove_departed(spec.name)
        if replacement.name == self.spec.name or replacement.name in self.neighbors:
            return effects
        return [*effects, *self._accept_subscription(replacement)]

    def _remove(self, name: Atom, reason: str) -> list[Effect]:
        self.in_view.pop(name, None)
        return super()._remove(name, reason)


def crashes_erlang_v1(message: Message, to: Atom) -> bool:
    """Return whether a message would crash Erlang's version 1 by removing another node."""
    return isinstance(message, RemoveSubscription) and message.spec.name != to
