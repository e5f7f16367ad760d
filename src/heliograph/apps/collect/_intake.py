# SPDX-License-Identifier: Apache-2.0
"""Request processing shared by the HTTP and gRPC servers."""

from __future__ import annotations

import threading
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import filterfalse
from typing import Final

from heliograph.apps.collect._bodies import MAX_BODY
from heliograph.apps.collect._decoding import Encoding, decode
from heliograph.apps.collect._model import Batch, Metric, NumberPoint, Signal

__all__ = ["Intake", "Refusal"]

_MAX_STORED_REFUSALS: Final = 100
"""How many rejections are stored with their reasons. All of them are counted."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """A rejected request.

    Attributes:
        status: The HTTP status code.
        request: The method and path, such as `POST /v1/traces`.
        reason: Why the request was rejected.
        cut_off: Whether the sender disconnected before the request was complete.
    """

    status: int
    request: str
    reason: str
    cut_off: bool = False

    @property
    def lost(self) -> bool:
        """Whether the data is lost because the sender will not retry."""
        return not self.cut_off and self.status != HTTPStatus.SERVICE_UNAVAILABLE

    def __str__(self) -> str:
        return f"{self.request} ({self.status}: {self.reason})"


class Intake:
    """Decodes requests, passes their data to a callback, and counts rejected requests.

    Attributes:
        limit: Maximum size of a decompressed request, in bytes.
        refused: The number of rejected requests by HTTP status code.
        refusals: The most recent rejections.
    """

    limit: int
    refused: Counter[int]
    refusals: deque[Refusal]

    def __init__(
        self,
        on_batch: Callable[[Batch], None],
        limit: int = MAX_BODY,
    ) -> None:
        """Create an intake that passes batches to `on_batch`, which may raise `BusyError`."""
        self._on_batch = on_batch
        self._lock = threading.Lock()
        self.limit = limit
        self.refused = Counter()
        self.refusals = deque(maxlen=_MAX_STORED_REFUSALS)

    def take(self, signal: Signal, body: bytes, encoding: Encoding) -> None:
        """Decode a request and pass the batch to the callback.

        Raises:
            MalformedError: The request can't be decoded.
            BusyError: The callback can't accept the batch now.
        """
        self._on_batch(_omit_first_zeros(decode(signal, body, encoding)))

    def refuse(
        self, status: int, request: str = "", reason: str = "", *, cut_off: bool = False
    ) -> None:
        """Record a rejected request. See `Refusal` for the arguments."""
        with self._lock:
            self.refused[status] += 1
            self.refusals.append(Refusal(status, request, reason, cut_off))


def _omit_first_zeros(batch: Batch) -> Batch:
    """Omit the metrics that only mark the start of totals, because their values follow."""
    return replace(batch, metrics=tuple(filterfalse(_has_only_first_zeros, batch.metrics)))


def _has_only_first_zeros(metric: Metric) -> bool:
    if metric.temporality != "cumulative" or metric.monotonic is False or not metric.points:
        return False
    return all(
        point.start == point.time
        and (point.value if isinstance(point, NumberPoint) else point.count) == 0
        for point in metric.points
    )
