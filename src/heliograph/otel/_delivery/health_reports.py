# SPDX-License-Identifier: Apache-2.0
"""The public results of `Bridge.health` and `Bridge.flush`, which both backends return."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Literal, Optional

from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph.otel._settings.configuration import Signal
lazy from heliograph.store import Waiting

Status = Literal["ok", "timed out", "failed"]


@set_module("heliograph.otel")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class SignalHealth(FrozenRecord):
    """The export status of one signal.

    Attributes:
        queued: Number of items waiting to be exported.
        exported: Number of items that the collector has accepted.
        dropped: Number of items that will never be exported, by reason: `queue_full`, `rejected`
            (the collector accepted the rest of their batch), `refused` (it rejected the whole
            batch), `unencodable`, `withheld` (a scrubber failed or is missing) or `shutdown`. The
            disk buffer adds `store_full`, `disk_full`, `too_old` and `damaged`.
        error: Description of the most recent failure.
        unavailable: Whether the most recent export attempt failed.
        on_disk: The queued data that is in the disk buffer, or None if there is no disk buffer.
        retry_after: Seconds remaining of a delay that the collector requested.
    """

    queued: int = 0
    exported: int = 0
    dropped: Mapping[str, int] = field(default_factory=dict)
    error: str | None = None
    unavailable: bool = False
    on_disk: Optional[Waiting] = None  # noqa: UP045 - keeps the import lazy
    retry_after: float = 0.0


@set_module("heliograph.otel")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Health(FrozenRecord):
    """A snapshot of a bridge's health.

    Attributes:
        signals: Status of each signal that the built-in pipeline exports. Signals that go to the
            application's own providers are not included.
        open_spans: Number of unfinished spans.
        unusable: Number of events that could not be converted as their catalog specifies, by signal
            and reason.
        problem: Description of what is wrong with the disk buffer, or None if nothing is.
    """

    signals: Mapping[Signal, SignalHealth] = field(default_factory=dict)
    open_spans: int = 0
    unusable: Mapping[tuple[Signal, str], int] = field(default_factory=dict)
    problem: str | None = None


@set_module("heliograph.otel")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class FlushResult(FrozenRecord):
    """The result of a flush. It is truthy if all pending data was exported.

    Attributes:
        status: `"ok"`, `"timed out"` if the deadline expired first, or `"failed"` if some data
            could not be exported, whether it is still queued or was dropped. With a disk buffer,
            items that the collector rejects as invalid only show up in `dropped`. A flush also
            fails if items were withheld since the previous one.
        exported: Number of items exported during the flush, by signal.
        dropped: Number of items dropped during the flush, by signal.
        queued: Number of items that are still queued, by signal.
        errors: The error of each signal that failed.
    """

    status: Status
    exported: Mapping[Signal, int] = field(default_factory=dict)
    dropped: Mapping[Signal, int] = field(default_factory=dict)
    queued: Mapping[Signal, int] = field(default_factory=dict)
    errors: Mapping[Signal, str] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return self.status == "ok"


def worst_status(statuses: Collection[Status]) -> Status:
    """Return the status of a flush, given those of its parts."""
    if "timed out" in statuses:
        return "timed out"
    return "failed" if "failed" in statuses else "ok"
