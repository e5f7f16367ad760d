# SPDX-License-Identifier: Apache-2.0
"""Checks that the events of a Modbus scenario are consistent with each other."""

from __future__ import annotations

import time
from collections import defaultdict


class ScheduleChecker:
    """Checks that one failed cycle of a poll group doesn't delay the next."""

    def __init__(self, check, interval_s):
        self._check = check
        self._interval_s = interval_s
        self._was_healthy = False
        self._next_due_by = None

    def receive_cycle(self, measurements, is_healthy):
        elapsed_s = (measurements["lag"] + measurements["cycle_time"]) / 1e9
        due_at = time.monotonic() - elapsed_s
        if self._next_due_by is not None:
            self._check(due_at < self._next_due_by, "poll-skipped")
        self._next_due_by = None
        # After a failure, the other devices on the link get as much time as the cycle took.
        if self._was_healthy and elapsed_s < 0.4 * self._interval_s:
            self._next_due_by = due_at + 1.5 * self._interval_s
        self._was_healthy = is_healthy


class EventChecker:
    """Pairs the link's events, and derives each operation's measurements from its callbacks."""

    def __init__(self, check, *, splits_batches):
        self.is_connected = False
        self._check = check
        self._splits_batches = splits_batches
        self._callbacks = defaultdict(list)

    def receive(self, event, measurements, metadata):
        self._check(min(measurements.values(), default=0) >= 0, "negative-measurement", event)
        if event in {"modboss.link.connected", "modboss.link.disconnected"}:
            is_connected = event.endswith(".connected")
            self._check(is_connected != self.is_connected, "link-events-unpaired", event)
            self.is_connected = is_connected
        call_id = metadata.get("context", {}).get("id")
        if call_id is None or not event.endswith(".stop"):
            return
        span = event.split(".")[1]
        key = (call_id, span.removesuffix("_callback"))
        if span.endswith("_callback"):
            is_in_range = 1 <= metadata["attempt"] <= metadata["max_attempts"]
            self._check(is_in_range, "attempt-out-of-range")
            self._callbacks[key].append({**measurements, **metadata})
        else:
            self._check_operation(span, measurements, self._callbacks.pop(key, []))

    def _check_operation(self, operation, measurements, callbacks):
        for name, expected in self._derive_measurements(operation, callbacks).items():
            example = f"{operation}: {name} is {measurements[name]}, expected {expected}"
            self._check(measurements[name] == expected, "measurements-differ", example)
        callback_duration = sum(callback["duration"] for callback in callbacks)
        self._check(callback_duration <= measurements["duration"], "callbacks-outlast-operation")

    def _derive_measurements(self, operation, callbacks):
        expected = {"total_attempts": len(callbacks)}
        if self._splits_batches:
            return expected  # the parts of a split batch count as its retries
        batches = [callback for callback in callbacks if callback["attempt"] == 1]
        addresses = sum(batch["address_count"] for batch in batches)
        gaps = sum(batch.get("gap_addresses_read", 0) for batch in batches)
        expected.update(batches=len(batches), objects_requested=addresses - gaps)
        if operation == "read":
            expected.update(
                addresses_read=addresses,
                gap_addresses_read=gaps,
                largest_gap=max((batch["largest_gap"] for batch in batches), default=0),
            )
        return expected
