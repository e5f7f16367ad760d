# SPDX-License-Identifier: Apache-2.0
"""Fault isolation: an unexpected exception while handling one device must not affect the others."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_log: Final = logging.getLogger("heliograph.gateway")


class FaultIsolator:
    """Logs unexpected exceptions instead of letting them stop the gateway.

    The failed operation is usually retried every second, so a traceback is logged only once per
    device, operation and exception type.
    """

    def __init__(self) -> None:
        self._logged: set[tuple[str, str, type[Exception]]] = set()

    @contextmanager
    def isolate(self, device: str, operation: str) -> Iterator[None]:
        """Log and suppress any exception that the block raises."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - a bug or a user's codec can raise anything
            self.log(device, operation, error)

    def log(self, device: str, operation: str, error: Exception) -> None:
        """Log an exception that the caller handles itself, unless it is a repeat."""
        key = (device, operation, type(error))
        if key not in self._logged:
            self._logged.add(key)
            text = "%s: %s failed unexpectedly; repeats of this error are not logged"
            _log.error(text, device, operation, exc_info=error)
