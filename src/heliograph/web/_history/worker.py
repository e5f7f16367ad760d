# SPDX-License-Identifier: Apache-2.0
"""The identity and write statistics of a worker process."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Worker:
    """A process that writes to the history.

    Attributes:
        id: The unique instance ID.
        name: The display name.
        since: The start time, in milliseconds since the Unix epoch.
        taken: The number of spans and log records written.
        dropped: The number of spans and log records dropped.
        ended: Whether the process shut down cleanly.
        version: The service version, or an empty string if unknown.
        is_local: Whether the process runs on this machine, so that a PID in its name can be probed.
    """

    id: str
    name: str
    since: int
    taken: int = 0
    dropped: int = 0
    ended: bool = False
    version: str = ""
    is_local: bool = True
