# SPDX-License-Identifier: Apache-2.0
"""The file in which a gateway keeps its raised alarms over restarts."""

from __future__ import annotations

import asyncio
import json
import logging
from threading import Lock
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes
from heliograph.apps.gateway.alarms import Alarm

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

_VERSION: Final = 1
_RETRY: Final = 5.0

_log: Final = logging.getLogger("heliograph.gateway")


class AlarmFile:
    """Keeps the raised alarms, so that the next start can clear those whose cause is gone.

    There is no file as long as no alarm was raised. `failure` is why the newest state is not on
    disk; None if it is, or is being written.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.failure: OSError | None = None
        self._wanted: bytes | None = None
        self._changed = asyncio.Event()
        self._writing = Lock()  # the last write may meet one that was cancelled

    def load(self) -> list[Alarm]:
        """Read the alarms that were raised when the gateway ended; none if the file is damaged."""
        try:
            kept: Any = parse_json(read_bytes(self.path))
            return [Alarm.parse(each) for each in kept["alarms"]]
        except FileNotFoundError:
            return []
        except (OSError, ValueError, TypeError, KeyError) as error:
            text = "%s does not hold the alarms raised before, which begin anew: %s"
            _log.warning(text, self.path, error)
            return []

    def keep(self, alarms: Iterable[Alarm]) -> None:
        """Write these alarms soon."""
        document = {"version": _VERSION, "alarms": [each.message() for each in alarms]}
        self._wanted = json.dumps(document, indent=1).encode()
        self._changed.set()

    async def run(self) -> None:
        """Write what is to be kept, until cancelled; what can't be written is tried again."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            await asyncio.to_thread(self.write)
            if self.failure is not None:
                await asyncio.sleep(_RETRY)
                self._changed.set()

    def write(self) -> None:
        """Write what has not been written yet."""
        with self._writing:
            content = self._wanted
            if content is None:
                return
            try:
                write_bytes(self.path, content)
            except OSError as error:
                self.failure = error
            else:
                self.failure = None
                if self._wanted is content:
                    self._wanted = None
