# SPDX-License-Identifier: Apache-2.0
"""Connect to a node through a Partisan cluster, which works without Erlang distribution."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

import anyio

from heliograph import Telemetry
from heliograph.beam._node import Node, open_node
from heliograph.beam.errors import BeamError, RemoteCallError, UnreachableError
from heliograph.erlang import Atom, Term
lazy from heliograph.beam._connection_interface import RelayCallback

__all__ = ["through"]

_NAME_PREFIX: Final = "heliograph"
_CALL_TIMEOUT_S: Final = 15.0


@asynccontextmanager
async def through(
    member: Any, name: str, *, telemetry: Telemetry | None = None
) -> AsyncGenerator[Node]:
    """Connect to an Erlang member of a Partisan cluster over the cluster's own connections.

        async with heliograph.partisan.Node("observer@127.0.0.1") as member:
            await member.sync_join("shop@127.0.0.1", "127.0.0.1:10200")
            async with beam.through(member, "shop@127.0.0.1") as node, node.events(["partisan"]):
                ...

    The result is the same kind of `Node` that `connect` yields. A member can only have one
    observation of each peer at a time.

    Args:
        member: This application's `heliograph.partisan.Node`.
        name: The name of the member to observe.
        telemetry: The dispatcher on which to emit the node's events. Defaults to a new one.

    Raises:
        UnreachableError: The member is unreachable or has disconnected.
    """
    connection = _ClusterConnection(member, name)
    try:
        async with open_node(connection, connection.run, telemetry) as node:
            yield node
    finally:
        connection.inbox.close()


class _ClusterConnection:
    """A `BeamConnection` that uses Partisan messages and RPCs."""

    def __init__(self, member: Any, peer: str) -> None:
        self.peer: str = peer
        self.taps: dict[int, RelayCallback] = {}
        self._member = member
        self._tasks: Any = None
        name = f"{_NAME_PREFIX}_{peer}"
        self.inbox: Any = member.register(name)
        self.address: Term = (Atom(member.name), Atom(name))
        # The name is stable across connections because the node never garbage-collects atoms.
        self.relay_name: Atom = Atom(f"{_NAME_PREFIX}_{member.name}")

    async def run(self) -> BeamError:
        """Dispatch incoming messages until the peer goes down, and return the reason."""
        async with anyio.create_task_group() as self._tasks:
            self._tasks.start_soon(self._read)
            with self._member.monitor_node(self.peer) as monitor:
                down = await monitor.down()
            self._tasks.cancel_scope.cancel()
        return UnreachableError(f"{self.peer} is no longer connected: {down.reason}")

    async def _read(self) -> None:
        while True:
            match await self.inbox.receive():
                case (Atom("heliograph"), int(relay_id), int(drops), events) if (
                    relay_id in self.taps
                ):
                    await self.taps[relay_id](drops, events)

    async def call(self, module: str, function: str, *arguments: Term) -> Term:
        """Call a function on the node and return its result."""
        try:
            return await self._member.call(
                self.peer, module, function, arguments, timeout=_CALL_TIMEOUT_S
            )
        except (ConnectionError, LookupError, TimeoutError) as error:
            raise UnreachableError(f"cannot reach {self.peer}: {error}") from None
        except RuntimeError as error:
            raise RemoteCallError(str(error), getattr(error, "reason", None)) from None

    async def send(self, process: Term, message: Term) -> None:  # noqa: ARG002
        """Send a message to the relay, which is addressed by its registered name."""
        try:
            await self._member.send(self.peer, self.relay_name, message)
        except (ConnectionError, LookupError) as error:
            raise UnreachableError(f"cannot reach {self.peer}: {error}") from None

    async def monitor(self, process: Term, on_exit: Callable[[Term], None]) -> None:  # noqa: ARG002
        """Call `on_exit` with the exit reason when the relay exits."""
        monitor = self._member.monitor(self.peer, self.relay_name)

        async def wait() -> None:
            on_exit(await monitor.down())

        self._tasks.start_soon(wait)
