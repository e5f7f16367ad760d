# SPDX-License-Identifier: Apache-2.0
"""A virtual serial line (null modem): two pseudo-terminals that forward data to each other."""

from __future__ import annotations

import asyncio
import contextlib
import os
import selectors
import sys
import threading
from typing import Self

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


class Line:
    """A virtual serial line whose two ends are paths that any serial application can open.

    As on all pseudo-terminals, baud rate and parity settings are accepted but have no effect.

    Raises:
        OSError: Windows has no pseudo-terminals.
    """

    def __init__(self) -> None:
        self._modem = NullModem()
        self.device: str = self._modem.device_path
        """The path of the device's end."""
        self.client: str = self._modem.client_path
        """The path of the client's end."""
        self._is_closed = False
        self._stopped, self._stop = os.pipe()
        self._thread = threading.Thread(target=self._run, name="modbus-line", daemon=True)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the line. Applications that still have an end open get an error."""
        if self._is_closed:
            return
        self._is_closed = True
        os.write(self._stop, b"x")
        self._thread.join()
        self._modem.close()
        os.close(self._stop)
        os.close(self._stopped)

    def _run(self) -> None:
        with selectors.DefaultSelector() as selector:
            for descriptor in (*self._modem.masters, self._stopped):
                selector.register(descriptor, selectors.EVENT_READ)
            while True:
                for key, _ in selector.select():
                    if key.fd == self._stopped:
                        return
                    self._modem.forward(key.fd)


def _open_pty() -> tuple[int, int, str]:
    """Open a pseudo-terminal, and return its master, its slave, and the slave's path."""
    if sys.platform == "win32":
        raise OSError("Windows has no virtual serial lines; specify a port, such as COM3")
    import tty

    master, slave = os.openpty()
    tty.setraw(slave)
    os.set_blocking(master, False)
    return master, slave, os.ttyname(slave)
