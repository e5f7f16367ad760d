# SPDX-License-Identifier: Apache-2.0
"""The state and the callbacks that all links of a node share."""

from __future__ import annotations

import time
from asyncio import Transport
from collections.abc import Callable
from typing import Final, cast

from heliograph._util.loss_logger import LossLogger
from heliograph.partisan._local.event_reporter import EventReporter
from heliograph.partisan._protocol import effects
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.node_states import manager_of
from heliograph.partisan._transport.connection_manager import ConnectionManager
from heliograph.partisan._transport.connection_table import ConnectionTable
from heliograph.partisan._transport.erlang_frames import ERLANG_OVERLAYS
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan._transport.link import READ_SIZE, Link
from heliograph.partisan._transport.node_setup import Setup
from heliograph.partisan._transport.paused_links import PausedLinks
from heliograph.partisan._transport.receiving import Receiver
from heliograph.partisan._transport.scheduler import Scheduler
from heliograph.partisan.wire import Atom, encode
from heliograph.partisan.wire._messages import Ping
lazy from heliograph.partisan._transport.injected_faults import FaultyTransport

_PINGS_PER_IDLE_TIMEOUT: Final = 3
_loss_log: Final = LossLogger("heliograph.partisan")


class LinkContext:
    """Creates a node's links and serves as their `LinkOwner`, which documents the members."""

    def __init__(
        self,
        setup: Setup,
        core: BaseCore,
        scheduler: Scheduler,
        table: ConnectionTable,
        manager: ConnectionManager,
        receiver: Receiver,
        reporter: EventReporter,
    ) -> None:
        loop = scheduler.loop
        # Links use these on their hot paths, so they are plain attributes.
        self.call_soon: Callable[[Callable[[], object]], object] = loop.call_soon
        self.now: Callable[[], int] = loop.now
        self.max_frame: int = setup.limits.frame
        self.max_unsent: int = setup.limits.send_buffer
        self.reply_expected: bool = False
        self.read_buffer: memoryview = memoryview(bytearray(READ_SIZE))
        self.receiver: Receiver = receiver
        self.manager: ConnectionManager = manager

        self._name = setup.name
        self._faults = setup.faults
        self._core = core
        self._scheduler = scheduler
        self._table = table
        self._reporter = reporter
        # Nodes with a custom overlay have no way to identify themselves, but are never Erlang's.
        self._erlang_can_join = setup.manager.mesh or manager_of(core.state()) in ERLANG_OVERLAYS
        ping_interval = setup.protocol.idle_timeout // _PINGS_PER_IDLE_TIMEOUT
        self._paused_links = PausedLinks(setup.name, loop, ping_interval, self._keep_alive)

    def incoming_link(self) -> Link:
        """Create the link for an incoming connection."""
        return Link(self, self._core.new_connection(), "server", self.now())

    def outgoing_link(self, dial: effects.Dial) -> Link:
        """Create the link for a connection that is about to be dialed."""
        link = Link(
            self,
            dial.connection,
            "client",
            self.now(),
            peer=str(dial.peer),
            channel=str(dial.channel),
        )
        link.peer_addr = str(dial.address)
        return link

    def link_transport(self, link: Link, transport: Transport) -> Transport:
        """Return the transport for a link, wrapped for fault injection if that is enabled."""
        if self._faults is None:
            return transport
        faulty = FaultyTransport(
            transport, link, self._name, self._faults, self.now, self._scheduler.loop.call_at
        )
        return cast("Transport", faulty)

    def may_be_erlang(self, peer: str | None) -> bool:
        """Return False if a peer is known to run heliograph."""
        if not self._erlang_can_join:
            return False
        return peer is None or not self._core.is_heliograph(Atom(peer))

    def link_lost(self, link: Link, count: int) -> None:
        """Report messages that were still unsent when the connection closed."""
        self._reporter.dropped("disconnected", count, peer=link.peer, channel=link.channel)
        if link.close_reason in {"leave", "shutdown"}:
            text = "%s closed a connection to %s and dropped unsent messages: %d"
            _loss_log.warning(text, self._core.name, link.peer, count)

    def link_writes(self, link: Link, data: bytes) -> None:
        """Report sent frames. Only called if their events have handlers."""
        self._reporter.written(link, data)

    def link_held(self, link: Link) -> None:
        """Watch a link that has paused reading because of backpressure."""
        self._paused_links.add(link)

    def count_transfer_as_activity(self, number: int) -> None:
        """Keep a connection from timing out while a large transfer advances on it."""
        link = self._table.links.get(number)
        if link is None or not link.made_progress():
            return
        self._core.touch(number, self.now())
        if link.side == "server":
            # The sender's pings are stuck behind its data, and with TLS, it can't see that data
            # drain. This shows it that the connection is alive.
            self._keep_alive(link)

    def _keep_alive(self, link: Link) -> None:
        """Ping on a link whose incoming pings are held up, and don't count that as silence."""
        if link.number in self._table.live:
            self._core.touch(link.number, self.now())
            ping = Ping(self._name, self._core.reference(), time.time_ns() // 1_000_000)
            link.write(build_frame(encode(ping.term())))

    def link_ended(self, link: Link) -> None:  # noqa: ARG002 - the signature of `LinkOwner`
        """Wake waiting tasks after a closing link has flushed its data."""
        self._scheduler.notify_progress()
