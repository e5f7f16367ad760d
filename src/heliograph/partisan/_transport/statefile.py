# SPDX-License-Identifier: Apache-2.0
"""The state file, which persists a node's membership across restarts."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import anyio

from heliograph._util.files.reading_and_writing import read_bytes, write_bytes
from heliograph.partisan._protocol.membership import MAX_ENTRIES, MAX_TOKENS, MembershipState
from heliograph.partisan.errors import DecodeError, StateError
from heliograph.partisan.wire import Term, decode, encode

_log: Final = logging.getLogger("heliograph.partisan")

# The default `Limits.frame`, so that a node can load any membership that it could receive.
_MAX_FILE_BYTES: Final = 64 * 1024 * 1024
_RETRY_DELAY_S: Final = 5.0


class StateFile:
    """Writes the latest membership state atomically, so that readers never see a partial one."""

    def __init__(
        self, path: Path | None, failed: Callable[[OSError], object] = lambda _: None
    ) -> None:
        self._path = path
        self._on_failure = failed
        self.failure: OSError | None = None  # why the latest state is not on disk
        self._unsaved: Term = None
        self._write_finished: anyio.Event | None = None
        self.busy: bool = False

    def load(self, *, entries: int = MAX_ENTRIES, tokens: int = MAX_TOKENS) -> Term:
        """Return the saved state, or None if there is no file. The limits are `OrSet.parse`'s.

        Raises:
            OSError: The file cannot be read.
            StateError: The file doesn't contain a valid membership state.
        """
        if self._path is None or not self._path.exists():
            return None
        try:
            content = read_bytes(self._path, _MAX_FILE_BYTES)
        except ValueError as error:
            raise StateError(
                f"invalid state file {self._path}: {error}. Remove it to reset the membership",
                self._path.stat().st_size,
            ) from error
        try:
            state = decode(content)
            MembershipState.parse(state, entries=entries, tokens=tokens)
        except (DecodeError, StateError) as error:
            raise StateError(
                f"invalid state file {self._path}: {error.reason}. "
                "Remove it to reset the membership",
                error.term if isinstance(error, StateError) else content,
            ) from error
        return state

    def keep(self, state: Term) -> bool:
        """Queue a state for writing. Return whether the caller must start a `write` task."""
        if self._path is None:
            return False
        self._unsaved = state
        start = not self.busy
        self.busy = True
        return start

    async def write(self) -> None:
        """Write the latest state until none is pending, retrying after failures."""
        assert self._path is not None  # otherwise `keep` starts no task
        try:
            while self._unsaved is not None:
                state = self._unsaved
                self._unsaved = None
                try:
                    with anyio.CancelScope(shield=True):
                        await anyio.to_thread.run_sync(write_bytes, self._path, encode(state))
                except OSError as error:
                    if self._unsaved is None:  # unless a newer state was queued in the meantime
                        self._unsaved = state
                    if self.failure is None:  # only log the first of consecutive failures
                        text = "%s; the membership would not survive a restart; retrying"
                        _log.warning(text, error)
                    self.failure = error
                    self._on_failure(error)
                    self._wake_waiters()
                    await anyio.sleep(_RETRY_DELAY_S)
                else:
                    self.failure = None
        finally:
            self.busy = False
            self._wake_waiters()

    def _wake_waiters(self) -> None:
        if self._write_finished is not None:
            self._write_finished.set()
            self._write_finished = None

    async def saved(self) -> None:
        """Wait until no write is pending, or writing has failed."""
        while self.busy and self.failure is None:
            if self._write_finished is None:
                self._write_finished = anyio.Event()
            await self._write_finished.wait()
