# SPDX-License-Identifier: Apache-2.0
"""A virtual serial line (null modem): two pseudo-terminals that forward data to each other."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys

# Larger than the longest Modbus frame, which has 513 characters in ASCII framing.
_READ_SIZE_BYTES = 4096


class NullModem:
    """Two pseudo-terminals, between which the owner forwards data from a thread or an event loop.

    Raises:
        OSError: Windows has no pseudo-terminals.
    """

    def __init__(self) -> None:
        device_master, device_slave, device_path = _open_pty()
        client_master, client_slave, client_path = _open_pty()
        self.device_path: str = device_path
        self.client_path: str = client_path
        self.masters: tuple[int, int] = (device_master, client_master)
        """The file descriptors to pass to `forward` when they are readable."""
        # Kept open so that an application can close and reopen its end.
        self._slaves = (device_slave, client_slave)
        self._loop: asyncio.AbstractEventLoop | None = None

    def forward(self, source: int) -> None:
        """Copy the data that is readable on one master to the other."""
        device_master, client_master = self.masters
        destination = client_master if source == device_master else device_master
        # Like a real line, drop data if there is no reader and the buffer is full.
        with contextlib.suppress(BlockingIOError):
            os.write(destination, os.read(source, _READ_SIZE_BYTES))

    def forward_on(self, loop: asyncio.AbstractEventLoop) -> None:
        """Forward data on an event loop until `close` is called on that loop."""
        self._loop = loop
        for master in self.masters:
            loop.add_reader(master, self.forward, master)

    def close(self) -> None:
        """Close both pseudo-terminals."""
        if self._loop is not None:
            for master in self.masters:
                self._loop.remove_reader(master)
        for descriptor in (*self.masters, *self._slaves):
            os.close(descriptor)


def _open_pty() -> tuple[int, int, str]:
    """Open a pseudo-terminal, and return its master, its slave, and the slave's path."""
    if sys.platform == "win32":
        raise OSError("Windows has no virtual serial lines; specify a port, such as COM3")
    import tty  # noqa: PLC0415 - Windows lacks it

    master, slave = os.openpty()
    tty.setraw(slave)
    os.set_blocking(master, False)
    return master, slave, os.ttyname(slave)
