# SPDX-License-Identifier: Apache-2.0
"""Telemetry for a node: emits its events, logs warnings and notifies membership watchers."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Iterable
from ssl import SSLError
from struct import Struct
from typing import Any, Final, Literal, Protocol

from heliograph import Error, Event, Ok
from heliograph._util.hosts import explain_tls_error
from heliograph._util.loss_logger import LossLogger
from heliograph.partisan import events
from heliograph.partisan._local.membership_changes import Change, ChangeKind, Watchers
from heliograph.partisan._local.peer_expiry import PeerExpiry
from heliograph.partisan._protocol import effects
from heliograph.partisan.wire import Atom, NodeSpec
lazy from heliograph.partisan._channels import Channel

_MAX_WARNED_NAMES: Final = 1_024
"""Limit on the (peer, name) pairs that get a one-time warning about rejected messages."""
_ANY_NAME: Final = ""
_WARNING_INTERVAL_S: Final = 60.0
"""Minimum time between repeated warnings about the same subject."""
_log: Final = logging.getLogger("heliograph.partisan")
_loss_log: Final = LossLogger("heliograph.partisan")
_LENGTH_PREFIX: Final = Struct(">I")
# Type tags of the External Term Format.
_SMALL_TUPLE_EXT: Final = b"h"
_SMALL_ATOM_UTF8_EXT: Final = b"w"
_ATOM_EXT: Final = b"d"

_MANAGER: Final = b"partisan_pluggable_peer_service_manager"
# Only known tags are reported, so that a peer can't inflate the cardinality of metrics.
_TAGS: Final = frozenset({
    "hello", "state", "ping", "pong", "forward_message", "relay_message", "ack",
    "membership_strategy",
})  # fmt: skip


class ReportedConnection(Protocol):
    """The metadata of a connection's events."""

    number: int
    side: Literal["client", "server"]
    peer: str | None
    channel: str | None
    peer_addr: str
    close_reason: str | None


class EventReporter:
    """Emits the events of one node."""

    def __init__(self, node: str, watchers: Watchers) -> None:
        self._node = node
        self._watchers = watchers
        self.peer_expiry: PeerExpiry = PeerExpiry(node)
        self._warned_keys: set[tuple[str, str]] = set()
        # The earliest time at which each warning may be repeated.
        self._muted_until: dict[tuple[str, ...], float] = {}

    def _emit(
        self, event: Event[Any, Any], measurements: dict[str, int], **metadata: object
    ) -> None:
        """Emit an event for this node, omitting metadata whose value is None."""
        present = {
            key: str(value) if isinstance(value, Atom) else value
            for key, value in metadata.items()
            if value is not None
        }
        if event is not events.SOCKET_CONNECT:  # an overlay may keep dialing a former neighbor
            self.peer_expiry.note(present.get("peer"))
        event.execute(measurements, {"node": self._node, **present})

    def configured(self, channels: Iterable[Channel]) -> None:
        """Report the channels."""
        for channel in channels:
            metadata = {"name": channel.name, "config": channel.config}
            self._emit(events.CHANNEL_CONFIGURED, {"count": 1}, **metadata)

    def save_failed(self, failure: OSError) -> None:
        """Report that the membership could not be written to its file."""
        self._emit(events.MEMBERSHIP_UNSAVED, {"count": 1}, failure=failure)

    def left(self, spec: NodeSpec) -> None:
        """Report that this node has left its cluster."""
        self._emit(
            events.MEMBERSHIP_PEER_LEAVE, {"count": 1}, name=spec.name, listen_addrs=addresses(spec)
        )

    # -- Protocol effects -------------------------------------------------------------------------

    def emit(self, effect: effects.Effect) -> None:
        """Emit the event for an effect, and notify the watchers if it is a membership change."""
        emit = self._emit
        count_one = {"count": 1}
        match effect:
            case effects.PeerJoined(spec):
                self._report_change("join", events.MEMBERSHIP_PEER_JOIN, count_one, spec)
            case effects.PeerLeft(spec, remains=True):
                self._publish("leave", spec.name)
            case effects.PeerLeft(spec):
                self._report_change("leave", events.MEMBERSHIP_PEER_LEAVE, count_one, spec)
            case effects.PeerUp(spec):
                self._report_change("up", events.MEMBERSHIP_PEER_UP, count_one, spec)
            case effects.PeerDown(spec, reason, downs):
                counts = {"count": 1, "downs": downs}
                self._report_change("down", events.MEMBERSHIP_PEER_DOWN, counts, spec, reason)
            case effects.NeighborUp(spec):
                self._report_change("neighbor_up", events.MEMBERSHIP_NEIGHBOR_UP, count_one, spec)
            case effects.NeighborDown(spec, reason):
                self._report_change(
                    "neighbor_down", events.MEMBERSHIP_NEIGHBOR_DOWN, count_one, spec, reason
                )
            case effects.ChannelUp(peer, channel, parallelism):
                counts = {"count": 1, "sockets": parallelism}
                metadata = {"peer": peer, "channel": channel, "parallelism": parallelism}
                emit(events.MEMBERSHIP_PEER_CHANNEL_UP, counts, **metadata)
                self._publish("channel_up", peer, channel)
            case effects.ChannelDown(peer, channel, parallelism, reason):
                counts = {"count": 1, "sockets": 0}
                metadata = {"peer": peer, "channel": channel, "parallelism": parallelism}
                emit(events.MEMBERSHIP_PEER_CHANNEL_DOWN, counts, **metadata, reason=reason)
                self._publish("channel_down", peer, channel, reason)
            case effects.Suspected(peer, timeout):
                emit(events.MEMBERSHIP_PEER_SUSPECT, {"count": 1, "timeout": timeout}, name=peer)
            case effects.Judged(peer, outcome, duration, confirmations):
                counts = {"count": 1, "duration": duration, "confirmations": confirmations}
                emit(events.MEMBERSHIP_PEER_JUDGE, counts, name=peer, outcome=outcome)
            case effects.Mismatched():
                self._report_mismatch(effect)
            case effects.Undelivered(peer, channel, payloads, reason):
                self.dropped(reason, len(payloads), peer=peer, channel=channel)
                if reason == "departed":
                    self._warn_departed(peer, channel, len(payloads))
            case effects.Dropped(protocol, reason, count, source, message):
                metadata = {"protocol": protocol, "reason": reason, "peer": source}
                emit(events.PROTOCOL_DROPPED, {"count": count}, **metadata, message=message or None)
            case effects.Grafted(peer, root):
                emit(events.BROADCAST_GRAFT, count_one, peer=peer, root=root)
            case effects.Pruned(peer, root):
                emit(events.BROADCAST_PRUNE, count_one, peer=peer, root=root)
            case effects.Shuffled():
                emit(events.MEMBERSHIP_SHUFFLE, count_one)
            case effects.Promoted(answer, count):
                emit(events.MEMBERSHIP_PROMOTION, {"count": count}, outcome=answer)
            case effects.Optimized(answer, count):
                emit(events.MEMBERSHIP_OPTIMIZATION, {"count": count}, outcome=answer)
            case _:
                pass

    def _report_change(
        self,
        kind: ChangeKind,
        event: Event[Any, Any],
        measurements: dict[str, int],
        spec: NodeSpec,
        reason: str | None = None,
    ) -> None:
        self.peer_expiry.note_peer(spec.name)
        self._emit(event, measurements, name=spec.name, listen_addrs=addresses(spec), reason=reason)
        self._publish(kind, spec.name, None, reason)

    def _publish(
        self, kind: ChangeKind, peer: str, channel: str | None = None, reason: str | None = None
    ) -> None:
        self._watchers.publish(
            Change(kind, str(peer), None if channel is None else str(channel), reason)
        )

    def _report_mismatch(self, mismatch: effects.Mismatched) -> None:
        if mismatch.setting == "name":
            _log.warning(
                "%s at %s: another process, at %s, has joined with the same name. Only one of them"
                " receives messages. Give each process a unique node name",
                self._node,
                mismatch.own,
                mismatch.theirs,
            )
        else:
            _log.warning(
                "%s and %s differ in their %s: %s and %s",
                self._node,
                mismatch.peer,
                mismatch.setting,
                mismatch.own,
                mismatch.theirs,
            )
        metadata = {
            "peer": mismatch.peer,
            "setting": mismatch.setting,
            "own_value": mismatch.own,
            "peer_value": mismatch.theirs,
        }
        self._emit(events.MEMBERSHIP_CONFLICT, {"count": 1}, **metadata)

    def _warn_departed(self, peer: str, channel: str, count: int) -> None:
        if self._should_warn("departed", peer, channel):
            _loss_log.warning(
                "%s dropped ack=True messages for %s, which can no longer receive them: %d on"
                " channel %r. To move jobs to another node, send them with request() and retry",
                self._node,
                str(peer),
                count,
                str(channel),
            )

    def keeps_refusing(self, peer: str, name: str) -> None:
        """Warn that a connected peer has been refusing the acknowledged messages for a name."""
        if self._should_warn_once(peer, name):
            _log.warning(
                "%s: %s is not accepting messages for %r: the inbox is full or closed, or was"
                " never registered. Messages sent with ack=True stay queued on this node. By"
                " default, an inbox is full at its node's Limits.inbox or Limits.inbox_bytes",
                self._node,
                str(peer),
                str(name),
            )

    def _should_warn_once(self, peer: str, name: str) -> bool:
        """Return whether a name on a peer has had no warning yet, and if so, record that."""
        if (peer, name) in self._warned_keys or len(self._warned_keys) >= _MAX_WARNED_NAMES:
            return False
        self._warned_keys.add((peer, name))
        return True

    def _should_warn(self, kind: str, *subject: str) -> bool:
        """Rate-limit a warning: return whether it may be logged now, and if so, record that."""
        now = time.monotonic()
        if now < self._muted_until.get((kind, *subject), now):
            return False
        # Remove the expired entries, because the names of departed peers may never recur.
        self._muted_until = {key: end for key, end in self._muted_until.items() if now < end}
        self._muted_until[kind, *subject] = now + _WARNING_INTERVAL_S
        return True

    def sender_stalled(self, peer: str, target: str, seconds: float) -> None:
        """Warn that a sender has been blocked by a peer's backpressure for `seconds`."""
        if self._should_warn("stall", peer):
            _log.warning(
                "%s: senders have waited for %s for %.0f s because it is not accepting messages for"
                " %r. Check that it is running, has registered the name and reads the inbox. For a"
                " larger backlog, raise its Limits.inbox or Limits.inbox_bytes. Pass timeout= to"
                " send() to limit the wait",
                self._node,
                peer,
                seconds,
                target,
            )

    # -- Sockets ----------------------------------------------------------------------------------

    def opened(self, address: str, *, tls: bool) -> None:
        """Report that a listening socket was opened."""
        self._emit(events.SOCKET_OPEN, {"count": 1}, listen_addr=address, tls=tls)

    def listener_closed(self, address: str, reason: str, duration: int) -> None:
        """Report that a listening socket was closed."""
        counts = {"count": 1, "duration": duration}
        self._emit(events.SOCKET_CLOSE, counts, side="listener", reason=reason, listen_addr=address)

    def connected(
        self, link: ReportedConnection, address: str, duration: int, failure: object, *, tls: bool
    ) -> None:
        """Report the result of a connection attempt, which succeeded if `failure` is None.

        TLS errors such as an expired certificate are also logged, because they persist until fixed.
        """
        peer = link.peer or ""
        tls_error = explain_tls_error(failure) if isinstance(failure, SSLError) else ""
        # The reason is part of the key, because a replaced certificate may have a new problem.
        if tls_error and self._should_warn("tls", peer, tls_error):
            _log.warning("%s cannot connect to %s at %s: %s", self._node, peer, address, tls_error)
        self._emit(
            events.SOCKET_CONNECT,
            {"count": 1, "duration": duration},
            peer=link.peer or "",
            channel=link.channel or "",
            peer_addr=address,
            tls=tls,
            result=Ok(None) if failure is None else Error(failure),
            socket=link.number if failure is None else None,
        )

    def closed(self, link: ReportedConnection, duration: int) -> None:
        """Report that a connection was closed."""
        self._emit(
            events.SOCKET_CLOSE,
            {"count": 1, "duration": duration},
            side=link.side,
            reason=link.close_reason,
            peer_addr=link.peer_addr,
            socket=link.number,
            peer=link.peer,
            channel=link.channel,
        )

    def heartbeat(self, link: ReportedConnection, latency: int) -> None:
        """Report the round-trip latency of a heartbeat."""
        event: Event[Any, Any] = events.CONNECTION_SERVER_HEARTBEAT
        address = None
        if link.side == "client":
            event = events.CONNECTION_CLIENT_HEARTBEAT
            address = link.peer_addr
        metadata = {"peer": link.peer or "", "channel": link.channel or "", "socket": link.number}
        self._emit(event, {"latency": latency}, **metadata, listen_addr=address)

    def read(self, link: ReportedConnection, data: bytes) -> None:
        """Report received frames. This is costly, so only call it if their events have handlers."""
        self._report_frames(link, data, "received")

    def written(self, link: ReportedConnection, data: bytes) -> None:
        """Report sent frames. This is costly, so only call it if their events have handlers."""
        self._report_frames(link, data, "sent")

    def _report_frames(self, link: ReportedConnection, data: bytes, direction: str) -> None:
        """Report the number and size of the frames, in total and per tag."""
        frames_by_tag: Counter[str] = Counter()
        bytes_by_tag: Counter[str] = Counter()
        offset = 0
        while offset < len(data):
            (payload_size,) = _LENGTH_PREFIX.unpack_from(data, offset)
            size = _LENGTH_PREFIX.size + payload_size
            tag = frame_tag(data, offset + _LENGTH_PREFIX.size)
            frames_by_tag[tag] += 1
            bytes_by_tag[tag] += size
            offset += size
        event: Event[Any, Any] = events.SOCKET_SEND if direction == "sent" else events.SOCKET_RECV
        metadata = {"peer": link.peer, "channel": link.channel}
        if event.handlers and frames_by_tag:
            totals = {"count": frames_by_tag.total(), "bytes": bytes_by_tag.total()}
            self._emit(event, totals, **metadata)
        if events.SOCKET_TAG_MSG.handlers:
            for tag, count in frames_by_tag.items():
                counts = {"count": count, "bytes": bytes_by_tag[tag]}
                self._emit(events.SOCKET_TAG_MSG, counts, **metadata, tag=tag, direction=direction)

    # -- Messages ---------------------------------------------------------------------------------

    def dropped(
        self,
        reason: str,
        count: int = 1,
        *,
        peer: str | None = None,
        channel: str | None = None,
        target: str | None = None,
    ) -> None:
        """Report dropped messages."""
        metadata = {"peer": peer, "channel": channel, "target": target}
        self._emit(events.MESSAGE_DROPPED, {"count": count}, reason=reason, **metadata)

    def unknown_inbox(self, peer: str | None, name: str) -> None:
        """Warn about the first message from each peer that is dropped for lack of an inbox."""
        sender = peer or "another node"
        if self._should_warn_once(sender, _ANY_NAME):
            _loss_log.warning(
                "%s dropped a message from %s, because it has no inbox %r (logged once per peer)."
                " Correct the name, or register it before joining",
                self._node,
                sender,
                str(name),
            )

    def left_unread(self, name: str, count: int, lost_count: int) -> None:
        """Report the acknowledged messages in an inbox of a node that stops.

        Args:
            name: The inbox.
            count: The number of unread messages.
            lost_count: How many of them no connected sender retains.
        """
        self._emit(events.MESSAGE_UNREAD, {"count": count}, target=name)
        if lost_count:
            self.dropped("unread", lost_count, target=name)
        _loss_log.warning(
            "%s stopped with unread messages that were sent with ack=True: %d in %r, of which %d"
            " may be lost because no connected sender retains them. Keep reading the inbox until it"
            " is closed and empty, or raise Limits.shutdown_timeout",
            self._node,
            count,
            str(name),
            lost_count,
        )

    def function_failed(self, name: str, peer: str, error: str) -> None:
        """Warn that a served function has failed. Each function has its own rate limit."""
        if self._should_warn("function", name):
            text = "%s: %s, called by %s, failed (logged at most once a minute): %s"
            _loss_log.warning(text, self._node, name, peer, error)

    def late_reply(self, peer: str | None) -> None:
        """Report a reply that nothing waits for any longer."""
        self._emit(events.REPLY_LATE, {"count": 1}, peer=peer)

    def inbox_full(self, name: str, count: int) -> None:
        """Report messages dropped by the overflow policy of an inbox."""
        self.dropped("inbox_full", count, target=name)

    def gap(self, topic: str, count: int) -> None:
        """Report that the subscribers of a topic have missed broadcasts."""
        self._emit(events.BROADCAST_GAP, {"count": count}, topic=topic)
        if self._should_warn("gap"):
            _loss_log.warning(
                "%s missed at least %d broadcasts on %r, which no neighbor has sent on request. A"
                " subscription with gaps=True receives a Gap in their place",
                self._node,
                count,
                str(topic),
            )

    def forced(self, label: str, count: int) -> None:
        """Report causal messages that were delivered although a predecessor never arrived."""
        self._emit(events.MESSAGE_FORCED, {"count": count}, label=label)


def addresses(spec: NodeSpec) -> list[str]:
    """Return a node's listen addresses as strings."""
    return [str(address) for address in spec.listen_addrs]


def frame_tag(data: bytes, offset: int) -> str:
    """Return the tag of the frame whose payload starts at `offset`, or `other` if it is unknown."""
    try:
        tag, offset = _read_tuple_tag(data, offset + 1)  # skip the version byte
        if tag == "forward_message":
            destination, offset = _read_atom(data, offset)
            if destination == _MANAGER:
                tag, _ = _read_tuple_tag(data, offset)
    except IndexError:
        return "other"
    return tag if tag in _TAGS else "other"


def _read_tuple_tag(data: bytes, offset: int) -> tuple[str, int]:
    """Return the atom that starts a tuple, or an empty string, and the offset after it."""
    if not data.startswith(_SMALL_TUPLE_EXT, offset):
        return "", offset
    name, offset = _read_atom(data, offset + 2)  # skip the type tag and the arity
    return name.decode("latin-1"), offset


def _read_atom(data: bytes, offset: int) -> tuple[bytes, int]:
    """Return an atom's name, which is empty for other terms, and the offset after it."""
    if data.startswith(_SMALL_ATOM_UTF8_EXT, offset):
        size = data[offset + 1]
        start = offset + 2
    elif data.startswith(_ATOM_EXT, offset):
        size = int.from_bytes(data[offset + 1 : offset + 3], "big")
        start = offset + 3
    else:
        return b"", offset
    return data[start : start + size], start + size
