# SPDX-License-Identifier: Apache-2.0
"""Warnings about peers that keep refusing acknowledged messages."""

from __future__ import annotations

from functools import partial

from heliograph.partisan._local.event_reporter import EventReporter
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.effects import Refused
from heliograph.partisan._transport.scheduler import Scheduler
from heliograph.partisan.wire import Atom


class RefusalWarnings:
    """Warns about a refusal that outlasts a graceful shutdown, which refuses messages too.

    Args:
        closing_s: `Limits.shutdown_timeout`. A peer gets twice as long to close its connections.
    """

    def __init__(
        self, core: BaseCore, scheduler: Scheduler, reporter: EventReporter, closing_s: float
    ) -> None:
        self._core = core
        self._scheduler = scheduler
        self._reporter = reporter
        self._delay_ns = int(2 * closing_s * 1e9)
        self._watched: set[tuple[Atom, str]] = set()  # the peers and names with a pending check

    def watch(self, refused: Refused) -> None:
        """Check later whether the refused messages are still waiting."""
        for name in refused.names:
            if (refused.peer, name) not in self._watched:
                self._schedule_check(refused.peer, name)

    def _schedule_check(self, peer: Atom, name: str) -> None:
        self._watched.add((peer, name))
        incarnation = self._core.delivery.incarnation_of(peer)
        self._scheduler.call_later(self._delay_ns, partial(self._check, peer, name, incarnation))

    def _check(self, peer: Atom, name: str, incarnation: int | None) -> None:
        self._watched.discard((peer, name))
        core = self._core
        streams = core.delivery.streams_to(peer)
        if not any(stream.name == name and len(stream) for stream in streams):
            return
        is_connected = peer in core.peers and core.peers[peer].connected
        if is_connected and core.delivery.incarnation_of(peer) == incarnation:
            self._reporter.keeps_refusing(peer, name)
        else:
            self._schedule_check(peer, name)
