# SPDX-License-Identifier: Apache-2.0
"""Naming and discovery for the worker processes of one server, through a shared directory.

Each worker locks the first free file of the form `web-1@host`, `web-2@host` and so on, takes that
name, and writes its address into the file. The kernel releases the lock however the process exits,
so the locked files are exactly the live workers, and nothing has to be cleaned up.

The first worker also writes a random secret, which keeps out processes that can't read the file.
"""

from __future__ import annotations

import os
import secrets
import sys
import weakref
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Final

import anyio

from heliograph._util.forks.sockets import close_in_children
from heliograph.erlang.errors import reason_of
from heliograph.partisan.discovery._sources import Found, Source
from heliograph.partisan.errors import ListenError, NodeClosedError

if sys.platform != "win32":
    import fcntl

_MAX_ADDRESS_BYTES: Final = 256
_CLAIM_FLAGS: Final = os.O_RDWR | os.O_CREAT | getattr(os, "O_NOFOLLOW", 0)


class WorkerDirectory(Source):
    """Holds one worker's name, and lists the workers that have published an address.

    Attributes:
        name: The node name with this worker's number.
        secret: The key that the workers share, or None if running workers predate it.

    Raises:
        ListenError: The directory can't be used.
    """

    def __init__(self, name: str, directory: Path | str) -> None:
        if not os.fspath(directory):
            raise ValueError("workers is empty: specify a directory, such as /run/shop")
        if os.name == "nt":
            raise ListenError("workers needs POSIX file locks, which Windows lacks")
        self.text: str = f"workers:{directory}"
        self._directory = Path(directory).absolute()
        self._prefix, _, self._host = name.partition("@")
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            descriptor = os.open(self._directory / f"{name}.secret", _CLAIM_FLAGS, 0o600)
            # The lock lasts until the name is claimed, so that the next worker sees this one.
            with os.fdopen(descriptor, "r+b") as file:
                _lock(descriptor, exclusive=True, wait=True)
                secret = file.read()
                if not secret and all(address is None for _, address in self._read_workers()):
                    secret = secrets.token_hex().encode()
                    file.write(secret)
                claimed, self._file = self._claim_name()
        except OSError as error:
            raise ListenError(
                f"{name} cannot use {directory} for its workers: {reason_of(error)}; choose a"
                " local directory that all workers can write to"
            ) from error
        self.name: str = claimed
        self.secret: bytes | None = secret or None
        self._close_file = weakref.finalize(self, os.close, self._file)
        self._pid = os.getpid()
        self._exited_at: dict[str, float] = {}
        self._changed: anyio.Event | None = None
        close_in_children(self, WorkerDirectory._descriptors)  # a child would keep the name locked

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

    def publish(self, address: str) -> None:
        """List this worker, so that the others join it."""
        os.lseek(self._file, 0, os.SEEK_SET)
        os.write(self._file, f"{address}\n".encode())

    def withdraw(self) -> None:
        """Stop listing this worker, but keep its name until `release`."""
        if self._close_file.alive:
            os.ftruncate(self._file, 0)

    def release(self) -> None:
        """Let another worker take the name."""
        self._close_file()

    async def find(self) -> list[Found]:
        self._changed = anyio.Event()
        workers = []
        for name, address in self._read_workers():
            if address is None:
                self._exited_at.setdefault(name, anyio.current_time())
            else:
                self._exited_at.pop(name, None)
            if address:
                workers.append(Found(address, name))
        return workers

    def _read_workers(self) -> Iterator[tuple[str, str | None]]:
        """Yield each name that was ever claimed, with the result of `_read_address`."""
        for name in map(self._name_of, count(1)):
            try:
                address = _read_address(self._directory / name)
            except OSError:  # files are never deleted, so the first missing one ends the list
                return
            yield name, address

    def is_vacant(self, name: str, seconds: float) -> bool:
        """Return whether a worker exited at least `seconds` ago and has not been replaced."""
        return name in self._exited_at and anyio.current_time() - self._exited_at[name] >= seconds

    async def changed(self) -> None:
        if self._changed is not None:
            await self._changed.wait()

    def peer_connected(self) -> None:
        """Trigger a poll, because the peer may be a new worker."""
        if self._changed is not None:
            self._changed.set()


def _lock(file: int, *, exclusive: bool, wait: bool = False) -> None:
    """Lock a file. Without `wait`, raise `BlockingIOError` if it is locked already."""
    if sys.platform != "win32":
        operation = fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH
        fcntl.flock(file, operation if wait else operation | fcntl.LOCK_NB)


def _read_address(path: Path) -> str | None:
    """Return a worker's address, an empty string if it isn't listening, or None if it exited."""
    with path.open("rb", buffering=0) as file:
        try:
            _lock(file.fileno(), exclusive=False)
        except BlockingIOError:
            return file.read(_MAX_ADDRESS_BYTES).decode(errors="replace").strip()
    return None
