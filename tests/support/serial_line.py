# SPDX-License-Identifier: Apache-2.0
"""A virtual serial line that forwards its data in a thread."""

from __future__ import annotations

import os
import selectors
import threading
from typing import Self

from heliograph.modboss.virtual._serial_line import NullModem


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
