# SPDX-License-Identifier: Apache-2.0
"""A virtual serial line (null modem): two pseudo-terminals that forward data to each other."""

from __future__ import annotations

import contextlib
import os
import selectors
import sys
import threading
from typing import Self

# Larger than the longest Modbus frame, which has 513 characters in ASCII framing.
_READ_SIZE_BYTES = 4096


class Line:
    """A virtual serial line whose two ends are paths that any serial application can open.

    As on all pseudo-terminals, baud rate and parity settings are accepted but have no effect.

    Raises:
        OSError: Windows has no pseudo-terminals.
    """

    def __init__(self) -> None:
        self._masters: list[int] = []
        # Kept open so that an application can close and reopen its end.
        self._slaves: list[int] = []
        paths = []
        for _ in range(2):
            master, slave, path = _open_pty()
            self._masters.append(master)
            self._slaves.append(slave)
            paths.append(path)
        self.device: str = paths[0]
        """The path of the device's end."""
        self.client: str = paths[1]
        """The path of the client's end."""
        self._stopped, self._stop = os.pipe()
        self._thread = threading.Thread(target=self._run, name="modbus-line", daemon=True)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the line. Applications that still have an end open get an error."""
        if not self._masters:
            return
        os.write(self._stop, b"x")
        self._thread.join()
        for each in (*self._masters, *self._slaves, self._stop, self._stopped):
            os.close(each)
        self._masters = []

    def _run(self) -> None:
        one, other = self._masters
        sinks = {one: other, other: one}
        with selectors.DefaultSelector() as selector:
            for each in (one, other, self._stopped):
                selector.register(each, selectors.EVENT_READ)
            while True:
                for key, _ in selector.select():
                    if key.fd == self._stopped:
                        return
                    with contextlib.suppress(BlockingIOError):
                        # Like a real line, drop data if there is no reader and the buffer is full.
                        os.write(sinks[key.fd], os.read(key.fd, _READ_SIZE_BYTES))


def _open_pty() -> tuple[int, int, str]:
    """Open a pseudo-terminal, and return its master, its slave, and the slave's path."""
    if sys.platform == "win32":
        raise OSError("Windows has no virtual serial lines; specify a port, such as COM3")
    import tty

    master, slave = os.openpty()
    tty.setraw(slave)
    os.set_blocking(master, False)
    return master, slave, os.ttyname(slave)
