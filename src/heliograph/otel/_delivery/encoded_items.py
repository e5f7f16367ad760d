# SPDX-License-Identifier: Apache-2.0
"""Encodes queued spans or log records one by one, until they fill a request."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any, Final

from heliograph.otel._delivery.delivery_policy import TARGET_PART_BYTES
from heliograph.otel._delivery.protobuf import assemble_request, log_messages, span_messages
from heliograph.otel._recording.recorded_span import readable
lazy from heliograph.otel._settings.configuration import Signal

# Only a delivery extends the exit's deadline or ends backpressure, and both wait two seconds.
_MAX_ENCODING_TIME_S: Final = 0.5


class EncodedItems:
    """Encodes the items at the front of a queue, and retains the results until they are released.

    It holds at most one request and the item that didn't fit into it.
    """

    def __init__(self, signal: Signal) -> None:
        # All spans are made readable first, because their routes identify secrets in other spans.
        self._prepare = readable if signal == "traces" else list
        self._encode = span_messages if signal == "traces" else log_messages
        self._items: list[Any] = []
        self._messages: list[bytes] = []

    def fill_request(self, front: Sequence[Any]) -> tuple[bytes, int]:
        """Encode items until a request is full or overdue, and return it and its item count."""
        until = time.monotonic() + _MAX_ENCODING_TIME_S
        items = self._items
        messages = self._messages
        items += self._prepare(front[len(items) :])
        size = sum(map(len, messages))
        if size < TARGET_PART_BYTES:
            for encoded in self._encode(items[len(messages) : len(front)]):
                messages.append(encoded)
                size += len(encoded)
                if size >= TARGET_PART_BYTES or time.monotonic() >= until:
                    break
        fitting = len(messages) if size < TARGET_PART_BYTES else max(1, len(messages) - 1)
        count = min(fitting, len(front))
        return assemble_request(items[:count], messages[:count]), count

    def release(self, count: int) -> None:
        """Forget the first `count` items, because they have left the front of the queue."""
        del self._items[:count]
        del self._messages[:count]
