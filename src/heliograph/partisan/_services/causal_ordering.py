# SPDX-License-Identifier: Apache-2.0
"""Causal delivery: buffers incoming messages until their causal predecessors have arrived."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from heliograph.partisan._protocol.base_core import NAMES
from heliograph.partisan._protocol.causal import CausalConfig, CausalOrder
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan.wire import Atom, Term, decode, encode
from heliograph.partisan.wire._messages import AckedForward, Causal, Forward, parse, parse_payload
from heliograph.partisan.wire._names import name_to_atom
lazy from heliograph.partisan._local.event_reporter import EventReporter
lazy from heliograph.partisan._local.inbox import Arrival
lazy from heliograph.partisan._services.runtime import Runtime
lazy from heliograph.partisan._transport.loops import Loop, Timer

_LENGTH_PREFIX_BYTES: Final = 4


@dataclass(slots=True)
class _Baselines:
    """A peer's baselines, which are retained because they aren't acknowledged.

    Building them again would also cover the messages that the peer has been holding back since.
    """

    frames: list[bytes]
    connection: int | None = None


class Ordering:
    """The causal delivery state of one node, for each of its labels."""

    loop: Loop

    def __init__(
        self,
        node: Atom,
        labels: Iterable[str],
        config: CausalConfig,
        reporter: EventReporter,
        deliver: Callable[[str | None, Term, Term], Arrival | None],
    ) -> None:
        self._orders = {label: CausalOrder(node, name_to_atom(label), config) for label in labels}
        self._reporter = reporter
        self._deliver = deliver
        # The arrivals of pending messages. Messages aren't hashable, so the key is their `id`.
        self._arrivals: dict[int, Arrival | None] = {}
        self._baselines: dict[Atom, _Baselines] = {}
        self._timer: Timer | None = None

    def wrap(self, label: str, node: str, to: Term, message: Term) -> Term:
        """Wrap an outgoing message with its causal metadata.

        Raises:
            ValueError: The node has no such label.
        """
        order = self._orders.get(label)
        if order is None:
            labels = ", ".join(self._orders) or "none"
            raise ValueError(f"causal label {label!r} is unknown; this node has {labels}")
        return order.emit(Atom(node), to, message, time.time_ns() // 1_000).term()

    def receive(self, peer: str | None, to: Term, causal: Causal, arrival: Arrival | None) -> None:
        """Accept a causal message and deliver all that are ready.

        A message with an unknown label is delivered immediately, because no other message on this
        node can depend on it. `arrival` is released once the message is delivered or dropped.
        """
        self._arrivals[id(causal)] = arrival
        order = self._orders.get(causal.label)
        if order is None:
            self._deliver_payload(peer, to, causal)
            return
        malformed_before = order.statistics.malformed
        forced_before = order.statistics.forced
        if to == NAMES:
            delivered = [causal, *order.received_baseline(causal)]
        else:
            delivered = order.received(causal, self.loop.now(), Atom(peer) if peer else None)
        if order.statistics.malformed > malformed_before:
            self._reporter.dropped("undecodable", peer=peer)
            self._release(causal, None)
        self._report_forced(order, forced_before)
        for ready in delivered:
            self._deliver_payload(peer if ready is causal else None, ready.to, ready)
        if self._timer is None:  # a running timer expires first, and then schedules the next one
            self._schedule_timer()

    def _deliver_payload(self, peer: str | None, to: Term, causal: Causal) -> None:
        if to == NAMES:  # a baseline has nothing to deliver
            self._release(causal, None)
        else:
            self._release(causal, self._deliver(peer, to, causal.message))

    def _release(self, causal: Causal, delivered: Arrival | None) -> None:
        arrival = self._arrivals.pop(id(causal))
        if arrival is not None:
            arrival.release(delivered)

    def prepare_baselines(self, name: Atom, runtime: Runtime) -> None:
        """Determine which earlier messages a peer's new incarnation must not wait for."""
        if not self._orders:
            return
        queued = list(_queued_messages(name, runtime))
        membership = runtime.membership
        present = membership.present_peers()
        reconnecting: set[Atom] = set()
        timestamp = 0
        # An Erlang node may lack the label, so it only gets a baseline from the nodes that know of
        # causal messages to it. A sender that has restarted may know of none.
        if membership.is_heliograph(name):
            timestamp = time.time_ns() // 1_000
            # Erlang nodes send no baseline, and neither may a peer whose kind is not known yet.
            reconnecting = set(filter(membership.is_heliograph, membership.permanent_peers()))
        frames = []
        for label, order in self._orders.items():
            with_label = [message for message in queued if message.label == label]
            baseline = order.baseline(name, NAMES, with_label, present, timestamp, reconnecting)
            if baseline is not None:
                frames.append(build_frame(encode(Forward(NAMES, baseline.term()).term())))
        # An overlay forgets its former neighbors without reporting that they have left.
        self._baselines = {
            peer: kept
            for peer, kept in self._baselines.items()
            if membership.is_heliograph(peer) or membership.is_member(peer)
        }
        self._baselines[name] = _Baselines(frames)

    def send_baselines(self, name: Atom, connection: int, runtime: Runtime) -> None:
        """Send a peer's baselines on a new connection, unless an open one has carried them."""
        baselines = self._baselines.get(name)
        links = runtime.connections.links
        if baselines is None or baselines.connection in links or connection not in links:
            return
        baselines.connection = connection
        link = links[connection]
        for frame in baselines.frames:
            link.write(frame)

    def peer_down(self, name: Atom) -> None:
        """Prepare for the restart of a peer that has disconnected."""
        for order in self._orders.values():
            order.receiver_down(name)

    def peer_left(self, name: Atom) -> None:
        """Discard the ordering state for a peer that has left."""
        self._baselines.pop(name, None)
        for order in self._orders.values():
            order.forget(name)

    def close(self) -> None:
        """Cancel the timer for overdue messages."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule_timer(self) -> None:
        self.close()
        deadlines = [order.next_due() for order in self._orders.values()]
        earliest = min((deadline for deadline in deadlines if deadline is not None), default=None)
        if earliest is not None:
            self._timer = self.loop.call_at(earliest, self._deliver_overdue)

    def _deliver_overdue(self) -> None:
        self._timer = None
        for order in self._orders.values():
            forced_before = order.statistics.forced
            delivered = order.due(self.loop.now())
            self._report_forced(order, forced_before)
            for ready in delivered:
                self._deliver_payload(None, ready.to, ready)
        self._schedule_timer()

    def _report_forced(self, order: CausalOrder, before: int) -> None:
        count = order.statistics.forced - before
        if count:
            self._reporter.forced(order.label, count)


def _queued_messages(peer: Atom, runtime: Runtime) -> Iterator[Causal]:
    """Yield the causal messages that a peer has yet to acknowledge."""
    for frame in runtime.routes.unacknowledged_frames(peer):
        forward = parse(decode(frame[_LENGTH_PREFIX_BYTES:]))
        if isinstance(forward, AckedForward) and (causal := parse_causal(forward.message)):
            yield causal


def parse_causal(message: Any) -> Causal | None:
    """Parse a causal message. Return None if it is any other message."""
    if type(message) is tuple and len(message) == 7 and message[0] == "causal":
        causal = parse_payload(message)
        if isinstance(causal, Causal):
            return causal
    return None
