# SPDX-License-Identifier: Apache-2.0
"""Checks each message against the delivery guarantees in docs/clustering/messaging.md.

The exceptions that affect an application's design are documented there, or in
docs/clustering/membership.md. The rarer ones are only specified here. Times are readings of the
virtual clock, which are all distinct, so they also order the history.
"""

from __future__ import annotations

import itertools
import math
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from tests.scenarios.cluster_causality import CausalOracle
from tests.scenarios.cluster_events import EventLog
from tests.scenarios.cluster_flushes import FlushOracle
from tests.scenarios.cluster_nodes import (
    MAX_CAUSAL_WAIT_S,
    RETAIN_S,
    TOPIC,
    Incarnation,
    may_force_early,
)

MAX_RECEIPT_DELAY_S = 1
"""How long after it was read a message may still be redelivered to a restarted receiver."""


@dataclass(eq=False, repr=False)
class Message:
    sender: Incarnation
    to: str | None
    """None for a broadcast."""
    inbox: str
    ack: bool = False
    channel: str = "undefined"
    partition_key: int | None = None
    causal: str | None = None
    number: int = 0
    sent_at: float = 0
    accepted_at: float = math.inf
    """When `send` returned. A message whose send was canceled may or may not arrive."""
    rejected: bool = False
    reported: bool = False
    arrived: dict[Incarnation, float] = field(default_factory=dict)
    """The receivers whose inbox it has entered, and when."""
    received: list[Incarnation] = field(default_factory=list)
    """The receivers that have it in an inbox, or hold it back for its causal predecessors."""
    read_by: dict[Incarnation, float] = field(default_factory=dict)
    """The receivers that have read it, and when."""

    def __repr__(self):
        return f"message {self.number} from {self.sender} to {self.to or 'all'}.{self.inbox}"

    @property
    def accepted(self):
        return self.accepted_at < math.inf


class DeliveryOracle:
    def __init__(self, check, settings):
        self.messages = []
        self.logs = defaultdict(lambda: EventLog(check))
        """By incarnation."""
        self.flushes = defaultdict(lambda: FlushOracle(check))
        """By incarnation."""
        self.causality = CausalOracle(check)
        self.departed_until = defaultdict(float)
        """By name: until when a node that left, was removed or failed to join was not a member."""
        self.retired = set()
        """The names of the nodes that have begun to stop for good."""
        self.member_since = defaultdict(float)
        """By name: when a successor was known to all. It only fetches recent earlier broadcasts."""
        self.stopped_during_split = set()
        """The incarnations that may have no neighbor that holds their read positions."""
        self._check = check
        self._settings = settings
        self._newest_read = defaultdict(float)
        self._matched_drops = Counter()
        self._unexplained_drops = defaultdict(list)

    def on_send(self, message):
        message.number = len(self.messages)
        message.sent_at = time.monotonic()
        self.messages.append(message)
        if message.causal:
            self.causality.on_send(message)

    def on_accepted(self, message):
        message.accepted_at = time.monotonic()
        if message.causal:
            self.causality.on_accepted(message)

    def on_rejected(self, message):
        message.rejected = True
        self._check(not message.received, "rejected-but-delivered", message)

    def on_causal_receipt(self, receiver, message):
        message.received.append(receiver)
        self.causality.on_receipt(receiver, message)

    def on_arrival(self, receiver, message):
        def may_skip(predecessor):
            min_wait_s = 0 if may_force_early(self._settings) else MAX_CAUSAL_WAIT_S
            was_forced = self.logs[receiver].forced_at > predecessor.sent_at + min_wait_s
            spans_restart = predecessor.sent_at < receiver.started_at
            return (
                was_forced
                or predecessor.read_by  # by an earlier incarnation, so it is a duplicate
                or (spans_restart and self._may_vouch_for(predecessor.sender, receiver))
                or self._spans_departure(predecessor)
            )

        self._check(not message.rejected, "rejected-but-delivered", message)
        self._check(receiver not in message.arrived, "duplicate", message)
        self._check(message.ack or not message.to or not message.arrived, "duplicate", message)
        if message.ack:
            self._check_redelivery(message)
        if message.causal:
            self.causality.on_arrival(receiver, message, may_skip)
        message.received.append(receiver)
        message.arrived[receiver] = time.monotonic()

    def _check_redelivery(self, message):
        """Check that a restart only repeats the messages that were unread or had just been read."""
        for reader, read_at in message.read_by.items():
            was_reported = reader.calm_since < read_at < reader.stopped_at - MAX_RECEIPT_DELAY_S
            self._check(not was_reported, "read-message-replayed", message)

    def on_read(self, receiver, inbox, message):
        is_addressee = message.to in {None, receiver.name} and message.inbox == inbox
        self._check(is_addressee, "misdelivered", message)
        message.read_by[receiver] = time.monotonic()
        # Without acknowledgments, the order only holds until a connection breaks.
        is_ordered = message.ack or not self.logs[message.sender].closed_at[message.to]
        if message.partition_key and not message.reported and is_ordered:
            mode = (message.ack, message.channel, message.partition_key, message.causal)
            lane = (message.sender, receiver, inbox, mode)
            # Concurrent sends have no order.
            self._check(self._newest_read[lane] < message.accepted_at, "out-of-order", message)
            self._newest_read[lane] = max(self._newest_read[lane], message.sent_at)

    def on_drop(self, node, message):
        """Check that a node that reports a message as dropped was entitled to give up on it."""
        message.reported = True
        self._matched_drops[node] += 1
        if node is message.sender and message.ack:
            self.flushes[node].on_drop()
        if node is message.sender and not node.stopped and not self._spans_departure(message):
            outage = time.monotonic() - self.logs[node].lost_at[message.to]
            has_expired = "manager" in self._settings and outage > RETAIN_S - 0.5
            if not has_expired:
                self._unexplained_drops[node, message.to].append(message)

    def on_failed_join(self, node, contact):
        """Accept the drops that a join has reported just before it raised its error."""
        self._unexplained_drops.pop((node, contact), None)
        self.departed_until[node.name] = math.inf

    def outstanding(self, sender):
        """Return a node's `ack=True` messages that can't have been acknowledged or dropped yet."""
        return [
            message
            for message in self.messages
            if message.sender is sender and message.ack and message.accepted
            if not message.received and not message.reported
        ]

    def unsettled(self, running):
        """Yield the invariants that would be violated if nothing more arrived, with examples."""
        for messages in self._unexplained_drops.values():
            yield "dropped-without-cause", messages[0]
        unregistered = Counter()
        for node, log in self.logs.items():
            unregistered[node.name] += log.dropped["unknown_name"] + log.dropped["closed"]
            if self._matched_drops[node] > log.dropped.total():
                yield "drop-not-counted", node
        for message in self.messages:
            if not message.to or not message.accepted or message.read_by or message.reported:
                continue
            if message.ack:
                if not self._may_lose_acknowledged(message):
                    yield "lost-without-report", message
            elif not self._may_lose_unacknowledged(message):
                unregistered[message.to] -= 1
                if unregistered[message.to] < 0:
                    yield "lost-on-intact-connection", message
        for node in running:
            missed = [message for message in self.messages if self._is_missed(node, message)]
            if missed and not node.inboxes[TOPIC].dropped:
                yield "broadcast-lost-without-gap", f"{missed[0]} at {node}"

    def check_exit(self, node):
        """Check that a graceful exit has drained the inboxes, or has counted what remains."""
        if node.host.crashed:
            return
        unread = [
            message
            for message in self.messages
            if node in message.arrived and node not in message.read_by and not message.reported
        ]
        acknowledged = [message for message in unread if message.ack]
        is_counted = len(acknowledged) <= self.logs[node].unread_count
        self._check(is_counted, "unread-not-counted", acknowledged[:1])
        if node.is_draining:
            shutdown_s = sum(shutdown.ended_at - shutdown.started_at for shutdown in node.shutdowns)
            has_waited = shutdown_s >= node.node.limits.shutdown_timeout
            self._check(has_waited or not unread, "exit-abandons-inbox", unread[:1])

    def lost_in_restarts(self, name):
        """Return the broadcasts that no incarnation of a node has read or reported as missed."""
        incarnations = [node for node in self.logs if node.name == name]
        is_excused = (
            "manager" in self._settings
            or not self.stopped_during_split.isdisjoint(incarnations)
            or any(node.host.crashed or node.inboxes[TOPIC].dropped for node in incarnations)
        )
        if is_excused:
            return []
        return [
            message
            for message in self.messages
            if message.to is None and message.accepted and message.sender.name != name
            if message.sent_at > max(incarnations[0].started_at, self.member_since[name])
            if not message.sender.stopped and set(incarnations).isdisjoint(message.read_by)
        ]

    def repeated_in_restarts(self, name):
        """Return the broadcasts that a node has read although its predecessor read or sent them."""
        incarnations = [node for node in self.logs if node.name == name]
        return [
            message
            for previous, node in itertools.pairwise(incarnations)
            if not previous.host.crashed and previous not in self.stopped_during_split
            for message in self.messages
            if message.to is None and node in message.read_by
            if previous in message.read_by or previous is message.sender
            if not self._was_read_after_leaving(message, previous)
        ]

    def _was_read_after_leaving(self, message, node):
        """Return whether a node read a broadcast that its `leave()` could not have waited for."""
        if not node.has_left or node not in message.read_by:
            return False
        leave, _exit = node.shutdowns[-2:]
        is_late = message.arrived[node] > leave.started_at
        return is_late or message.read_by[node] > leave.drains_until

    def _may_vouch_for(self, sender, receiver):
        """Return whether a peer that lost a sender may tell a new node not to wait for it."""
        return "manager" in self._settings or any(
            log.closed_at[sender.name]
            for node, log in self.logs.items()
            if node.name != receiver.name
        )

    def _spans_departure(self, message):
        ends = (message.sender.name, message.to)
        has_departed = any(self.departed_until[name] > message.sent_at for name in ends)
        return has_departed or not self.retired.isdisjoint(ends)

    def _may_lose_acknowledged(self, message):
        sender = message.sender
        if sender.host.crashed:
            return True
        if not message.received or not message.received[-1].stopped:
            return False
        # The receiver stopped without reading it, so it depends on the sender's copy.
        was_up_at_exit = self.logs[sender].lost_at[message.to] > sender.stopped_at
        return was_up_at_exit or self._spans_departure(message)

    def _may_lose_unacknowledged(self, message):
        if message.received:
            return message.received[-1].stopped
        # While its channel has no connection, a message uses the default channel.
        return any(
            self.logs[message.sender].closed_at[message.to, "client", channel] > message.sent_at
            for channel in (message.channel, "undefined")
        )

    def _is_missed(self, node, message):
        is_broadcast = message.to is None and message.accepted and message.sender is not node
        receives_since = max(node.started_at, self.member_since[node.name])
        is_available = not message.sender.stopped and message.sent_at > receives_since
        return is_broadcast and is_available and node not in message.read_by
