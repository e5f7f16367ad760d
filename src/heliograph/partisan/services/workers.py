# SPDX-License-Identifier: Apache-2.0
"""Naming and discovery for the worker processes of one server, through a shared directory.

Each worker locks the first free file of the form `web-1@host`, `web-2@host` and so on, takes that
name, and writes its address into the file. The kernel releases the lock however the process exits,
so the locked files are exactly the live workers, and nothing has to be cleaned up.
"""

from __future__ import annotations

import logging
import os
import sys
import weakref
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import anyio

from heliograph._util.forks.sockets import close_in_children
from heliograph.erlang.errors import reason_of
from heliograph.partisan.errors import ListenError, NodeClosedError, PartisanError

if TYPE_CHECKING:
    from anyio.abc import TaskGroup

    from heliograph.partisan.services.members import Member

_SCAN_INTERVAL_S: Final = 0.5
_JOIN_TIMEOUT_S: Final = 2.0
"""The timeout of each join attempt, which bounds how long a hung worker delays a new one."""
_MAX_ADDRESS_BYTES: Final = 256
_CLAIM_FLAGS: Final = os.O_RDWR | os.O_CREAT | getattr(os, "O_NOFOLLOW", 0)
_log: Final = logging.getLogger("heliograph.partisan")


class WorkerNode(Protocol):
    """The part of `Node` that workers depend on."""

    @property
    def listen_addrs(self) -> tuple[str, ...]:
        """The advertised addresses."""

    def members(self) -> Sequence[Member]:
        """Return the known members."""

    async def sync_join(self, name: str, address: str, *, deadline: float) -> None:
        """Join a node, and wait for the connections in both directions."""

    async def leave(self, name: str) -> int:
        """Remove a node."""


class Workers:
    """Holds one worker's name, and keeps its node connected to the other workers.

    Attributes:
        name: The node name with this worker's number.

    Raises:
        ListenError: The directory can't be used.
    """

    def __init__(self, node: WorkerNode, name: str, directory: Path | str) -> None:
        if not os.fspath(directory):
            raise ValueError("workers is empty: specify a directory, such as /run/shop")
        if os.name == "nt":
            raise ListenError("workers needs POSIX file locks, which Windows lacks")
        self._node = node
        self._directory = Path(directory).absolute()
        self._prefix, _, self._host = name.partition("@")
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            claimed, self._file = self._claim_name()
        except OSError as error:
            raise ListenError(
                f"{name} cannot use {directory} for its workers: {reason_of(error)}; choose a"
                " local directory that all workers can write to"
            ) from error
        self.name: str = claimed
        self._close_file = weakref.finalize(self, os.close, self._file)
        self._pid = os.getpid()
        self._joining: set[tuple[str, str]] = set()
        self._next_scan: anyio.Event | None = None
        self._stopped = False
        close_in_children(self, Workers._descriptors)  # a child would keep the name locked

    def _descriptors(self) -> list[int]:
        return [self._file] if self._close_file.alive else []

    def _name_of(self, number: int) -> str:
        return f"{self._prefix}-{number}@{self._host}"

    def _claim_name(self) -> tuple[str, int]:
        """Lock the first free name, and return it with the descriptor that holds the lock."""
        number = 0
        while True:
            number += 1
            name = self._name_of(number)
            file = os.open(self._directory / name, _CLAIM_FLAGS, 0o600)
            try:
                _lock(file, exclusive=True)
                os.ftruncate(file, 0)
            except OSError as error:
                os.close(file)
                if not isinstance(error, BlockingIOError):
                    raise
            else:
                return name, file

    def check_process(self) -> None:
        """Raise `NodeClosedError` in a forked child, which would share its parent's name."""
        if os.getpid() != self._pid:
            raise NodeClosedError(
                f"{self.name} was created before the fork: create a node in each worker, for"
                " example in the application's lifespan"
            )

    async def start(self, tasks: TaskGroup) -> None:
        """Publish the address, connect to the running workers, and keep scanning in `tasks`."""
        os.write(self._file, f"{self._node.listen_addrs[0]}\n".encode())
        async with anyio.create_task_group() as first_joins:
            await self._scan(first_joins)
        tasks.start_soon(self._scan_until_stopped, tasks, name=f"partisan workers {self.name}")

    def peer_connected(self) -> None:
        """Scan immediately, because the peer may be a new worker."""
        if self._next_scan is not None:
            self._next_scan.set()

    def stop(self) -> None:
        """Stop scanning and withdraw the address, but keep the name until `release`."""
        self._stopped = True
        if self._close_file.alive:
            os.ftruncate(self._file, 0)

    def release(self) -> None:
        """Let another worker take the name."""
        self._close_file()

    async def _scan_until_stopped(self, tasks: TaskGroup) -> None:
        while not self._stopped:
            self._next_scan = next_scan = anyio.Event()
            await self._scan(tasks)
            with anyio.move_on_after(_SCAN_INTERVAL_S):
                await next_scan.wait()

    async def _scan(self, tasks: TaskGroup) -> None:
        """Join the live workers that aren't connected, and remove the members that have exited."""
        members = {member.name: member for member in self._node.members()}
        for name in map(self._name_of, count(1)):
            try:
                address = _read_address(self._directory / name)
            except OSError:  # files are never deleted, so the first missing one ends the list
                return
            member = members.get(name)
            if member is not None and member.state != "down":
                continue
            if address is None and member is not None:
                with suppress(PartisanError):  # already removed, or this node is stopping
                    await self._node.leave(name)
            elif address and (name, address) not in self._joining:
                self._joining.add((name, address))
                tasks.start_soon(self._join, name, address)

    async def _join(self, name: str, address: str) -> None:
        try:
            await self._node.sync_join(name, address, deadline=_JOIN_TIMEOUT_S)
        except (PartisanError, ValueError) as error:
            _log.info("%s cannot join the worker %s yet: %s", self.name, name, error)
        finally:
            self._joining.discard((name, address))


def _lock(file: int, *, exclusive: bool) -> None:
    """Lock a file, or raise `BlockingIOError` if it is locked already."""
    if sys.platform != "win32":
        import fcntl

        fcntl.flock(file, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)


def _read_address(path: Path) -> str | None:
    """Return a worker's address, an empty string if it isn't listening, or None if it exited."""
    with path.open("rb", buffering=0) as file:
        try:
            _lock(file.fileno(), exclusive=False)
        except BlockingIOError:
            return file.read(_MAX_ADDRESS_BYTES).decode(errors="replace").strip()
    return None
