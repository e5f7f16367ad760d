# SPDX-License-Identifier: Apache-2.0
"""Routing of messages to connections, and flow control for acknowledged messages."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import anyio

from heliograph.partisan._channels import DEFAULT_CHANNEL, MEMBERSHIP_CHANNEL, Channel
from heliograph.partisan._transport.framing import (
    Framing,
    build_frame,
    compress_payload,
    registered_name,
)
from heliograph.partisan.wire import Atom, Term
lazy from heliograph.partisan._protocol.acknowledged_messages import OutgoingStream
lazy from heliograph.partisan._protocol.base_core import BaseCore
lazy from heliograph.partisan._transport.link import Link

_DEFAULT_ZLIB_LEVEL: Final = 6
_MAX_MONOTONIC_DESTINATIONS: Final = 1_024
"""Once a full link has unsent messages for this many destinations, its senders wait as usual."""

type Retained = tuple[str | None, bytes]
"""A message retained until it is acknowledged: its destination name and `Framing.retained`."""


@dataclass(slots=True, eq=False)
class Route:
    """The connections of one channel to one peer."""

    peer: Atom
    channel: Atom
    links: tuple[Link, ...]
    """The connections for messages without acknowledgment."""
    lane_links: tuple[Link, ...]
    """The connections for acknowledged messages."""
    lane_count: int
    """Number of ordered lanes for acknowledged messages, one per configured connection."""
    acknowledges: bool
    """Whether the peer acknowledges messages."""
    monotonic: bool
    """Whether a new message replaces an unsent one to the same destination."""
    level: int
    """The zlib compression level, or 0 for no compression."""
    is_partial: bool = field(init=False)
    """Whether `links` has only some of the channel's connections, or the default channel's."""
    _round_robin_index: int = 0

    def __post_init__(self) -> None:
        self.is_partial = bool(self.links) and len(self.lane_links) < self.lane_count

    def can_supersede(self, link: Link) -> bool:
        """Return whether a full link still takes a message, because it only keeps the latest."""
        return self.monotonic and link.destination_count < _MAX_MONOTONIC_DESTINATIONS

    def compress(self, frame: bytes) -> bytes:
        """Compress a frame if the channel has compression enabled."""
        return build_frame(compress_payload(frame[4:], self.level)) if self.level else frame

    def pick(self, key: int | None) -> Link:
        """Select a link by partition key, or round-robin. `links` must not be empty."""
        links = self.links
        if key is None:
            self._round_robin_index += 1
            return links[self._round_robin_index % len(links)]
        try:
            return links[key % len(links)]
        except TypeError:
            raise partition_key_error(key) from None

    def lane_of(self, key: int | None) -> int:
        """Select a lane by partition key, or round-robin."""
        if key is None:
            self._round_robin_index += 1
            return self._round_robin_index % self.lane_count
        if not isinstance(key, int):
            raise partition_key_error(key)
        return key % self.lane_count


def partition_key_error(key: object) -> TypeError:
    """Build the exception for an invalid partition key."""
    return TypeError(f"partition_key is {key!r}; it must be an integer, or None")


class Routes:
    """The routing table of a node."""

    def __init__(
        self,
        core: BaseCore,
        channels: Sequence[Channel],
        links: Mapping[int, Link],
        max_frame: int,
    ) -> None:
        self.framing: Framing = Framing(core.name, max_frame)
        self.table: dict[str, dict[str | None, Route]] = {}
        """Routes by peer and channel name. None is an alias of the default channel."""
        self._core = core
        self._channels = {channel.name: channel for channel in channels}
        self._links = links
        self._blocked_senders: dict[OutgoingStream[Any], anyio.Event] = {}

    # -- Changes ----------------------------------------------------------------------------------

    def changed(self, peer: Atom) -> None:
        """Rebuild the routes to a peer after its connections have changed."""
        core = self._core
        if peer not in core.peers:
            self.table.pop(peer, None)
            return
        routes: dict[str | None, Route] = {}
        for name, config in self._channels.items():
            channel = Atom(name)
            routes[name] = Route(
                peer,
                channel,
                self._open_links(core.route(peer, channel)),
                self._open_links(core.lane_route(peer, channel)),
                core.lanes(peer, channel),
                core.acknowledges(peer),
                config.monotonic,
                _DEFAULT_ZLIB_LEVEL if config.compression is True else int(config.compression),
            )
        routes[None] = routes[DEFAULT_CHANNEL]
        self.table[peer] = routes

    def _open_links(self, numbers: tuple[int, ...]) -> tuple[Link, ...]:
        return tuple([self._links[number] for number in numbers if number in self._links])

    def left(self, peer: Atom) -> None:
        """Remove the routes to a peer that has left, and wake its blocked senders."""
        self.table.pop(peer, None)
        self.wake_peer_senders(peer)

    def wake_peer_senders(self, peer: str) -> None:
        """Wake all senders to a peer, because their messages may belong to another stream now."""
        for stream in list(self._blocked_senders):
            if stream.peer == peer:
                self.wake_senders(stream)

    def wake_senders(self, stream: OutgoingStream[Any]) -> None:
        """Wake the senders that wait for capacity in a stream."""
        if stream in self._blocked_senders:
            self._blocked_senders.pop(stream).set()

    def close(self) -> None:
        """Wake all senders."""
        self.table.clear()
        for stream in [*self._blocked_senders]:
            self.wake_senders(stream)

    async def wait(self, stream: OutgoingStream[Any]) -> None:
        """Wait until a stream may have free capacity."""
        await self._blocked_senders.setdefault(stream, anyio.Event()).wait()

    # -- Writing ----------------------------------------------------------------------------------

    def find(self, peer: str, channel: str | None) -> Route | None:
        """Return the route to a peer, or None. An unknown channel selects the default one."""
        routes = self.table.get(peer)
        if routes is None:
            if Atom(peer) not in self._core.peers:
                return None
            self.changed(Atom(peer))
            routes = self.table[peer]
        return routes.get(channel) or routes[None]

    def link_to(self, peer: str, channel: str | None) -> Link | None:
        """Return an outgoing link to a peer on a channel, or None if there is none."""
        numbers = self._core.route(Atom(peer), Atom(channel or DEFAULT_CHANNEL))
        return self._links.get(numbers[0]) if numbers else None

    def reply_channel(self, peer: str, channel: str) -> str:
        """Return the channel for a reply to a peer, or for a remote call.

        A heliograph node pauses a connection that delivers to a full inbox, which would also block
        replies (head-of-line blocking). Replies therefore use the membership channel, which keeps
        being read. The other channels are flushed first, so that earlier messages leave first.
        """
        if not self._core.is_heliograph(Atom(peer)):
            return channel
        routes = self.table.get(peer, {})
        for name, route in routes.items():
            if name != MEMBERSHIP_CHANNEL:
                for link in route.links:
                    if link.unsent:
                        link.flush()
        return MEMBERSHIP_CHANNEL

    def send_acked(self, route: Route, key: int | None, target: Term, message: Term) -> Link | bool:
        """Retain an acknowledged message, and send it if the peer is connected.

        Return False if the stream is full. Otherwise return True, or the link if the caller should
        yield to the event loop.
        """
        shared = self.stream(route, key)
        name = registered_name(target)
        stream = shared.per_name_streams.get(name, shared)
        if not stream.free_slots:
            return False
        return self._retain(route, stream, (name, self.framing.retained(target, message)))

    def retain_late(self, former_route: Route, lane: int, message: Retained) -> bool:
        """Retain a message that another thread has accepted, even if its stream is full by now.

        Return False if its receiver has left in the meantime.
        """
        route = self.find(former_route.peer, former_route.channel)
        if route is None:
            self._core.delivery.drop_count += 1
            return False
        name, _ = message
        shared = self.stream(route, lane)
        self._retain(route, shared.per_name_streams.get(name, shared), message)
        return True

    def _retain(
        self, route: Route, stream: OutgoingStream[Retained], message: Retained
    ) -> Link | bool:
        _, retained = message
        links = route.lane_links
        # To preserve order, don't overtake messages that await a connection. The protocol sends
        # those, and also paces the dedicated streams of rejected names.
        sent = bool(links) and stream.shared is None and not stream.unsent
        frame = self.framing.acknowledged(stream.base + stream.next_sequence, retained)
        stream.add(message, len(frame), time.monotonic_ns(), sent=sent)
        if sent:
            link = links[stream.lane % len(links)]
            if link.write(route.compress(frame)):
                return link
        return True

    def find_stream(
        self, route: Route, lane: int, name: str | None
    ) -> OutgoingStream[Retained] | None:
        """Return the stream that carries a name, if it exists. Any thread may call this."""
        shared = self._core.delivery.find_outgoing(route.peer, route.channel, lane)
        return None if shared is None else shared.per_name_streams.get(name, shared)

    def stream(self, route: Route, key: int | None) -> OutgoingStream[Retained]:
        """Return the stream that retains the acknowledged messages of a partition key."""
        return self._core.delivery.outgoing(route.peer, route.channel, route.lane_of(key))

    def unacknowledged_frames(self, peer: Atom) -> Iterator[bytes]:
        """Yield the frames of the messages that a peer has yet to acknowledge."""
        for stream in self._core.delivery.streams_to(peer):
            for number, (_, retained) in stream.unacknowledged():
                yield self.framing.acknowledged(number, retained)

    def transmit(
        self,
        peer: Atom,
        channel: Atom,
        messages: list[tuple[int, Retained]],
        link: Link | None,
        *,
        whole: bool,
    ) -> None:
        """Send or retransmit retained messages. Without a link, they just stay retained."""
        route = self.find(peer, channel)
        if route is None or link is None:
            return
        for number, (_, retained) in messages:
            if link.full and not whole:
                return  # the peer is not keeping up, and the rest will be retransmitted later
            link.write(route.compress(self.framing.acknowledged(number, retained)))
