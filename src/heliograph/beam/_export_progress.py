# SPDX-License-Identifier: Apache-2.0
"""Track how many of a node's events have been exported."""

from __future__ import annotations

from collections.abc import Callable

from heliograph._util.public_classes import set_module

__all__ = ["Progress"]


@set_module("heliograph.beam")
class Progress:
    """Lets the node count the events that would be lost if the exporter were killed.

        progress = beam.Progress()
        bridge = otel.configure(telemetry=node.telemetry)
        progress.exported = bridge.follow(lambda: progress.handled)
        async with node.events(progress=progress):
            ...

    An exporter handles events some time before the collector receives them. The node stores the
    size of that backlog, and the next observer reports it as `beam.events.missed`. Use the same
    instance for all connections to a node during the lifetime of the process.

    Attributes:
        handled: Number of events that were emitted in Python, or reported as dropped or missed.
        exported: Returns how many of the handled events have reached the collector or a file. By
            default, all handled events count as exported.
        differences: Whether metrics use delta temporality. If so, counts that an earlier exporter
            has already exported are skipped.
    """

    def __init__(self) -> None:
        self.handled: int = 0
        self.exported: Callable[[], int] = lambda: self.handled
        self.differences: bool = False
