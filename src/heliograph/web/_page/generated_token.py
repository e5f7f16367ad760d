# SPDX-License-Identifier: Apache-2.0
"""Generates, stores and announces the token of a page for which the user hasn't set one.

The token is stored in a file that only its user can access, so that workers share it and restarts
keep it. It is never passed to `logging`, because log records are collected and exported.
"""

from __future__ import annotations

import logging
import os
import re
import secrets
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from heliograph._util.files.reading_and_writing import read_bytes
from heliograph.metrics._shared.directory import check_directory
from heliograph.metrics.errors import DirectoryError
from heliograph.web._page.settings import ensure_directory, short_hash, user_directory, user_id

_TOKEN_BYTES: Final = 24
_TOKEN_PATTERN: Final = re.compile(rb"[\w-]{32,}")
_GROUP_AND_OTHERS: Final = 0o077
# `Path.home` raises RuntimeError if the user has no home directory.
_STORAGE_ERRORS: Final = (OSError, ValueError, RuntimeError, DirectoryError)

_log: Final = logging.getLogger("heliograph.web")


@dataclass(frozen=True, slots=True)
class GeneratedToken:
    """A page's token, and its file unless it couldn't be stored."""

    value: str = field(repr=False)
    file: Path | None

    def announce(
        self, page: str, link: str, log: Callable[[str], object], *, to_private_file: bool = False
    ) -> None:
        """Print the page's link if standard error is a terminal, or else log the token's file.

        Args:
            page: The start of a sentence that says where the page is.
            link: The line to print, which contains the token.
            log: Receives the message that doesn't contain the token.
            to_private_file: Whether to also print the link if standard error is redirected to a
                file that, like the token's, no other user can read.
        """
        stream = sys.__stderr__  # `sys.stderr` may have been replaced with a logger
        with suppress(OSError, ValueError):  # the stream is closed
            if stream and (stream.isatty() or (to_private_file and _is_stderr_a_private_file())):
                print(link, file=stream, flush=True)
                return
        if self.file is None:
            log(f"{page} but locked, because its token can't be stored. Make $HOME writable.")
        else:
            log(f"{page} and its token is in {self.file}")


def load_token(owner: str, preferred_file: Path | None = None) -> GeneratedToken:
    """Return a page's stored token, generating it on first use.

    If no file is usable, the token only lasts as long as this process and its forks.

    Args:
        owner: Identifies the page among those with the same user and working directory.
        preferred_file: A file to try before those in the user's state and temporary directories.
    """
    locations: list[Callable[[], Path]] = [
        lambda: _state_directory() / _file_name(owner),
        lambda: ensure_directory(user_directory()) / _file_name(owner),
    ]
    if preferred_file is not None:
        locations.insert(0, preferred_file.absolute)
    for locate in locations:
        with suppress(*_STORAGE_ERRORS):
            file = locate()
            if not file.exists():
                _create_file(file)
            token = read_bytes(file).strip()
            if _is_private(file) and _TOKEN_PATTERN.fullmatch(token):
                return GeneratedToken(token.decode(), file)
            _log.warning("Ignoring %s, which is invalid or open to other users. Delete it.", file)
    return GeneratedToken(secrets.token_urlsafe(_TOKEN_BYTES), None)


def _file_name(owner: str) -> str:
    return f"page-{short_hash(repr((str(Path.cwd()), owner)))}.token"


def _state_directory() -> Path:
    base = Path(os.environ.get("XDG_STATE_HOME", ""))
    if not base.is_absolute():
        check_directory(Path.home())  # under sudo or a server's `--user`, it may be someone else's
        base = Path.home() / ".local" / "state"
    return ensure_directory(base / "heliograph")


def _create_file(file: Path) -> None:
    """Store a new token. If workers do so concurrently, the first wins, and none reads a part."""
    descriptor, name = tempfile.mkstemp(prefix=".heliograph-", dir=file.parent)
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as temporary:
            temporary.write(f"{secrets.token_urlsafe(_TOKEN_BYTES)}\n")
            temporary.flush()
            os.fsync(descriptor)
        with suppress(FileExistsError):
            os.link(name, file)
    finally:
        Path(name).unlink()


def _is_private(path: Path) -> bool:
    if sys.platform == "win32":
        return True  # the file inherits its directory's access control list
    status = path.stat()
    return status.st_uid == user_id() and not status.st_mode & _GROUP_AND_OTHERS


def _is_stderr_a_private_file() -> bool:
    file = Path("/dev/stderr").resolve()
    return file.is_file() and any(map(_is_private, (file, *file.parents)))
