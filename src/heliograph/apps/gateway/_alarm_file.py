# SPDX-License-Identifier: Apache-2.0
"""Persists the raised alarms across restarts."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Iterable
from pathlib import Path
from threading import Lock
from typing import Any, Final

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes
from heliograph.apps.gateway._alarms import Alarm

_VERSION: Final = 1
_RETRY_DELAY_S: Final = 5.0

_log: Final = logging.getLogger("heliograph.gateway")


class AlarmFile:
    """Saves the raised alarms, so that the next run can clear those that no longer apply.

    The file is created when the first alarm is raised. `failure` is the error from the last write
    attempt, or None if it succeeded.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.failure: OSError | None = None
        self._pending: bytes | None = None
        self._changed = asyncio.Event()
        self._writing = Lock()  # the final write may overlap with that of a canceled task

    def load(self) -> list[Alarm]:
        """Return the alarms that were raised at the last shutdown. A corrupt file yields none."""
        try:
            document: Any = parse_json(read_bytes(self.path))
            return [Alarm.parse(message) for message in document["alarms"]]
        except FileNotFoundError:
            return []
        except (OSError, ValueError, TypeError, KeyError) as error:
            text = "can't load raised alarms from %s; starting without them: %s"
            _log.warning(text, self.path, error)
            return []

    def save_soon(self, alarms: Iterable[Alarm]) -> None:
        """Schedule these alarms to be written."""
        document = {"version": _VERSION, "alarms": [alarm.message() for alarm in alarms]}
        self._pending = json.dumps(document, indent=1).encode()
        self._changed.set()

    async def run(self) -> None:
        """Write scheduled changes until canceled, retrying after errors."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            await asyncio.to_thread(self.write)
            if self.failure is not None:
                await asyncio.sleep(_RETRY_DELAY_S)
                self._changed.set()

    def write(self) -> None:
        """Write the pending change, if there is one."""
        with self._writing:
            content = self._pending
            if content is None:
                return
            try:
                write_bytes(self.path, content)
            except OSError as error:
                self.failure = error
            else:
                self.failure = None
                if self._pending is content:
                    self._pending = None
