# SPDX-License-Identifier: Apache-2.0
"""Keep-alive pings and warnings for links that have paused reading because an inbox is full.

A paused link can't read its peer's pings, which would time out. It therefore sends pings itself: a
peer that receives data sends no pings, and its pongs are read once the inbox has capacity again.
Because both nodes then look healthy, a long pause is logged with the inbox that causes it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

lazy from heliograph.partisan._local.inbox import Inbox
lazy from heliograph.partisan._transport.link import Link
lazy from heliograph.partisan._transport.loops import Loop

_SECOND_NS: Final = 1_000_000_000
_WARN_AFTER_NS: Final = 5 * _SECOND_NS
"""How long a link must be paused without interruption before the inbox is logged."""
_WARNING_INTERVAL_NS: Final = 60 * _SECOND_NS
"""Minimum time between two warnings about the same inbox."""
_log: Final = logging.getLogger("heliograph.partisan")


class PausedLinks:
    """Keeps a node's paused links alive, and warns about the inboxes that block them.

    Args:
        node: The node's name.
        loop: Provides the clock and the timer.
        ping_interval: Nanoseconds between the pings on a paused link.
        send_ping: Sends a ping on a link.
    """

    def __init__(
        self, node: str, loop: Loop, ping_interval: int, send_ping: Callable[[Link], None]
    ) -> None:
        self._node = node
        self._loop = loop
        self._ping_interval = ping_interval
        self._send_ping = send_ping
        self._paused_at: dict[Link, int] = {}  # the timer runs while this is not empty
        self._warned_at: dict[str, int] = {}  # by the name of the inbox
        self._next_ping_at = 0  # outlasts a pause, so that a series of short ones gets pings too

    def add(self, link: Link) -> None:
        """Watch a link that has just paused, until it resumes or closes."""
        now = self._loop.now()
        if not self._paused_at:
            self._set_timer(now)
        self._paused_at[link] = now

    def _set_timer(self, now: int) -> None:
        delay = min(max(0, self._next_ping_at - now), _SECOND_NS)
        self._loop.call_at(now + delay, self._on_timer)

    def _on_timer(self) -> None:
        now = self._loop.now()
        self._paused_at = {
            link: paused_at
            for link, paused_at in self._paused_at.items()
            if link.held and link.close_reason is None
        }
        if self._paused_at and now >= self._next_ping_at:
            self._next_ping_at = now + self._ping_interval
            for link in self._paused_at:
                self._send_ping(link)
        self._warn_about_long_pauses(now)
        if self._paused_at:
            self._set_timer(now)

    def _warn_about_long_pauses(self, now: int) -> None:
        self._warned_at = {
            name: warned_at
            for name, warned_at in self._warned_at.items()
            if now - warned_at < _WARNING_INTERVAL_NS
        }
        for link, paused_at in self._paused_at.items():
            if now - paused_at < _WARN_AFTER_NS:
                continue
            for inbox in link.blocking_inboxes:
                if inbox.name not in self._warned_at:
                    self._warned_at[inbox.name] = now
                    self._warn(link, inbox, now - paused_at)

    def _warn(self, link: Link, inbox: Inbox, duration: int) -> None:
        _log.warning(
            "%s: inbox %r is full (%d messages, %s), and has blocked all traffic from %s on"
            " channel %r for %.0f s. Read or close the inbox, give its traffic a dedicated"
            " channel, or pass overflow='drop_old'",
            self._node,
            str(inbox.name),
            len(inbox),
            f"capacity {inbox.capacity}" if len(inbox) >= inbox.capacity else "Limits.inbox_bytes",
            link.peer or link.peer_addr,
            link.channel,
            duration / _SECOND_NS,
        )
