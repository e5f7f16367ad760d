# SPDX-License-Identifier: Apache-2.0
"""The file that keeps a node's membership over restarts."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from heliograph._util.files.reading_and_writing import read_bytes, write_bytes
from heliograph.partisan.errors import DecodeError, StateError
from heliograph.partisan.protocol.membership import MembershipState
from heliograph.partisan.wire import decode, encode

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from heliograph.partisan.wire import Term

_log: Final = logging.getLogger("heliograph.partisan")

# Our choice; the membership of ten thousand nodes takes a tenth of it.
_MOST: Final = 16 * 1024 * 1024
_RETRY: Final = 5.0  # seconds after a failure


class StateFile:
    """Keeps the newest state; a file that is read holds one whole state, never a part."""

    def __init__(
        self, path: Path | None, failed: Callable[[OSError], object] = lambda _: None
    ) -> None:
        self._path = path
        self._failed = failed
        self.failure: OSError | None = None  # why the newest state is not on disk
        self._unsaved: Term = None
        self._released: anyio.Event | None = None
        self.busy: bool = False

    def load(self) -> Term:
        """Return what was kept; None if there is no file.

        Raises:
            OSError: It cannot be read.
            StateError: It is something else.
        """
        if self._path is None or not self._path.exists():
            return None
        try:
            content = read_bytes(self._path, _MOST)
        except ValueError as error:
            raise StateError(
                f"{self._path} holds no membership: {error}. Remove the file to start without one",
                self._path.stat().st_size,
            ) from error
        try:
            state = decode(content)
            MembershipState.parse(state)
        except (DecodeError, StateError) as error:
            raise StateError(
                f"{self._path} holds no membership: {error.reason}. "
                "Remove the file to start without one",
                error.term if isinstance(error, StateError) else content,
            ) from error
        return state

    def keep(self, state: Term) -> bool:
        """Store a state; return whether to start a task that writes it."""
        if self._path is None:
            return False
        self._unsaved = state
        start = not self.busy
        self.busy = True
        return start

    async def write(self) -> None:
        """Write the newest state until there is none that was not written.

        After a failure it tries again, with the newest state.
        """
        assert self._path is not None  # otherwise `keep` starts no task
        try:
            while self._unsaved is not None:
                state, self._unsaved = self._unsaved, None
                try:
                    with anyio.CancelScope(shield=True):
                        await anyio.to_thread.run_sync(write_bytes, self._path, encode(state))
                except OSError as error:
                    if self._unsaved is None:  # otherwise a newer one came meanwhile
                        self._unsaved = state
                    if self.failure is None:  # once, not with each attempt
                        text = "%s; a restart would not find the cluster by this file; trying again"
                        _log.warning(text, error)
                    self.failure = error
                    self._failed(error)
                    self._release()
                    await anyio.sleep(_RETRY)
                else:
                    self.failure = None
        finally:
            self.busy = False
            self._release()

    def _release(self) -> None:
        if self._released is not None:
            self._released.set()
            self._released = None

    async def saved(self) -> None:
        """Wait until nothing is left to be written, or it cannot be."""
        while self.busy and self.failure is None:
            self._released = released = self._released or anyio.Event()
            await released.wait()
