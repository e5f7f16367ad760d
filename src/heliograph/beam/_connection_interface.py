# SPDX-License-Identifier: Apache-2.0
"""The transport interface to a node, implemented over Erlang distribution and over Partisan."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from heliograph.erlang import Atom, Term

__all__ = ["BeamConnection", "RelayCallback"]

type RelayCallback = Callable[[int, Term], Awaitable[None]]
"""Receives the total number of dropped events and a payload, such as a batch of events."""


class BeamConnection(Protocol):
    """Remote calls to a node, and messaging with the relay processes that forward its events.

    Attributes:
        taps: The callback for each relay's messages, by relay ID.
    """

    taps: dict[int, RelayCallback]

    @property
    def peer(self) -> str:
        """The node's name."""

    @property
    def address(self) -> Term:
        """The address to which the node's relays send their messages."""

    @property
    def relay_name(self) -> Atom:
        """The name under which a relay registers, or the empty atom if it needs none."""

    async def call(self, module: str, function: str, *arguments: Term) -> Term:
        """Call a function on the node and return its result.

        Raises:
            RemoteCallError: The function failed or is undefined.
            UnreachableError: The connection was lost.
        """

    async def send(self, process: Term, message: Term) -> None:
        """Send a message to a relay."""

    async def monitor(self, process: Term, on_exit: Callable[[Term], None]) -> None:
        """Call `on_exit` with the exit reason when a relay exits."""
