# SPDX-License-Identifier: Apache-2.0
"""The Unix socket through which local commands reach a running gateway.

Only the gateway's user and root can connect. The request and the response are one JSON line each.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from heliograph.apps.gateway._state_files import state_file_path

_MAX_LINE_BYTES: Final = 64 * 1024
"""The maximum length of a line. Chosen to be about 100 times the typical length."""


class AlreadyRunningError(OSError):
    """Another gateway with the same file and state directory is running."""


class CommandSocket:
    """Serves commands on a Unix socket.

    Args:
        path: The socket's path.
        handler: Executes a command and returns the response, or raises ValueError to reject it. It
            must validate its argument, which may be arbitrary input.
    """

    def __init__(self, path: Path, handler: Callable[[Any], Awaitable[dict[str, Any]]]) -> None:
        self.path = path
        self._handler = handler
        self._server: asyncio.Server | None = None

    def is_in_use(self) -> bool:
        """Return whether a gateway is listening. A socket that one left behind doesn't count."""
        with socket.socket(socket.AF_UNIX) as sock, suppress(OSError):
            sock.connect(_shortest_path(self.path))
            return True
        return False

    async def listen(self) -> OSError | None:
        """Start listening unless already doing so. Return the error if that fails."""
        if self._server is not None:
            return None
        sock = socket.socket(socket.AF_UNIX)
        try:
            with suppress(FileNotFoundError, ConnectionRefusedError):  # absent, or stale
                sock.connect(_shortest_path(self.path))
                return OSError("another gateway with the same file is already listening")
            self.path.unlink(missing_ok=True)
            previous_umask = os.umask(0o177)  # other users must not be able to write to devices
            try:
                sock.bind(_shortest_path(self.path))
            finally:
                os.umask(previous_umask)
            self._server = await asyncio.start_unix_server(
                self._serve, sock=sock, limit=_MAX_LINE_BYTES
            )
        except OSError as failure:
            return failure
        finally:
            if self._server is None:
                sock.close()
        return None

    async def close(self) -> None:
        """Stop listening and remove the socket."""
        if self._server is not None:
            self._server.close()
            self._server = None
            self.path.unlink(missing_ok=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            try:
                if line := await reader.readline():  # empty if another gateway is only probing
                    response = await self._handler(_parse_line(line))
                    writer.write(json.dumps(response).encode() + b"\n")
            except ValueError as error:
                writer.write(json.dumps({"error": str(error)}).encode() + b"\n")
            await writer.drain()
        writer.close()


def _parse_line(line: bytes) -> Any:
    try:
        return json.loads(line)
    except ValueError, RecursionError:
        return line.decode(errors="replace")


def command_path(file: Path) -> Path:
    """Return the socket path for a gateway file."""
    return state_file_path(file.parent, f"{file.stem}.socket")


def command(path: Path, message: dict[str, Any], timeout: float) -> dict[str, Any]:
    """Send a command to the gateway that listens at `path`, and return its response.

    Raises:
        OSError: No gateway responds there.
    """
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(timeout)
        sock.connect(_shortest_path(path))
        sock.sendall(json.dumps(message).encode() + b"\n")
        with sock.makefile("rb") as stream:
            response: dict[str, Any] = json.loads(
                stream.readline(_MAX_LINE_BYTES)
                or b'{"error": "the gateway closed the connection"}'
            )
            return response


def _shortest_path(path: Path) -> str:
    """Return the shorter of the absolute and relative path. Socket paths hold about 100 bytes."""
    return min(str(path.absolute()), os.path.relpath(path), key=len)
