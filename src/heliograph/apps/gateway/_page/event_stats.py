# SPDX-License-Identifier: Apache-2.0
"""Collect the page's statistics from events: device request latency, clients and the write log."""

from __future__ import annotations

import math
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

import heliograph
from heliograph.apps.gateway import _events as events
from heliograph.apps.gateway._page.entries import Attempt, RequestStats, Row, to_ms
lazy from heliograph.apps.gateway._devices.polls import Polls

type DeviceAddress = tuple[object, object, object]
"""A device's address: the host or serial port, the TCP port and the unit ID."""

_WINDOW_S: Final = 60.0
_SLOT_S: Final = 1.0
_BUCKETS_PER_DOUBLING: Final = 10
"""The resolution of the logarithmic latency histogram."""
_MAX_ATTEMPTS_SHOWN: Final = 5
"""The maximum number of requests shown for a failed poll."""
_MAX_CONFIG_ERRORS_SHOWN: Final = 3
"""The maximum number of errors shown for a rejected configuration. The log has all of them."""
MAX_WRITES: Final = 100
"""The maximum number of entries in the write log."""
_REQUEST_EVENTS: Final = tuple(
    f"modboss.{kind}_callback.{end}" for kind in ("read", "write") for end in ("stop", "exception")
)
_WRITE_EVENTS: Final = tuple(
    f"gateway.write.{kind}"
    for kind in ("done", "adjusted", "refused", "reverted", "overruled", "abandoned")
)


class SlidingWindow:
    """Counters over a one-minute sliding window that advances in one-second slots.

    The keys are `requests`, `failed`, `cached` (client requests served from the cache), `busy`
    (total request time in microseconds), and an integer for each latency bucket.
    """

    __slots__ = ("_slots", "_total")

    def __init__(self) -> None:
        self._total: Counter[str | int] = Counter()
        self._slots: deque[tuple[float, dict[str | int, int]]] = deque()
        """The start time of each slot, and its contribution to the total."""

    def add(self, now: float, counts: Mapping[str | int, int]) -> None:
        """Add counts at the monotonic time `now`, in seconds."""
        if not self._slots or now - self._slots[-1][0] >= _SLOT_S:
            self.counts(now)
            self._slots.append((now, {}))
        _, slot = self._slots[-1]
        for key, count in counts.items():
            slot[key] = slot.get(key, 0) + count
            self._total[key] += count

    def counts(self, now: float) -> Counter[str | int]:
        """Expire old slots and return the totals for the minute before `now`."""
        while self._slots and now - self._slots[0][0] > _WINDOW_S:
            self._total -= Counter(self._slots.popleft()[1])
        return self._total


def _p95_ms(counts: Mapping[str | int, int]) -> float | None:
    """Return the p95 latency in milliseconds, or None if no request succeeded."""
    steps = sorted((key, count) for key, count in counts.items() if isinstance(key, int))
    rank = 0.95 * sum(count for _, count in steps)
    counted = 0
    for step, count in steps:
        counted += count
        if counted >= rank:
            return math.ceil(10_000 * 2 ** (step / _BUCKETS_PER_DOUBLING)) / 10
    return None


class EventStats:
    """Attaches event handlers and collects their statistics until `detach` is called.

    Args:
        address_of_device: Returns the address of a device that this gateway polls.

    Attributes:
        writes: Completed and rejected writes, newest first.
        file_problems: Why the last configuration reload was rejected; empty after a successful one.
    """

    def __init__(self, address_of_device: Callable[[str], DeviceAddress]) -> None:
        self._address_of_device = address_of_device
        self._polling_since: dict[DeviceAddress, float] = {}
        """The monotonic time at which this gateway started polling each device."""
        self.writes: deque[Row] = deque(maxlen=MAX_WRITES)
        self.file_problems: list[Row] = []
        self._requests: defaultdict[DeviceAddress, SlidingWindow] = defaultdict(SlidingWindow)
        self._line_free_at: dict[tuple[object, object], float] = {}
        """The monotonic time at which the latest request on each line finished."""
        self._last_success_at: dict[DeviceAddress, float] = {}
        self._started_at = time.monotonic()
        self._attempts: dict[DeviceAddress, list[Attempt]] = {}
        """The requests of each device's last failed poll, up to the first that succeeded."""
        self._clients: defaultdict[tuple[str, str], SlidingWindow] = defaultdict(SlidingWindow)

    def attach_frequent(self) -> None:
        """Start counting requests, which adds some overhead to each of them."""
        self._started_at = time.monotonic()
        heliograph.attach_many((id(self), "requests"), _REQUEST_EVENTS, self._on_request)
        heliograph.attach((id(self), "clients"), "gateway.client.served", self._on_client_served)
        heliograph.attach((id(self), "taken"), events.DEVICE_TAKEN.name, self._on_device_taken)

    def attach_rare(self) -> None:
        """Start recording writes and rejected configuration reloads."""
        heliograph.attach_many((id(self), "writes"), _WRITE_EVENTS, self._on_write)
        reloads = (events.RELOADED.name, events.RELOAD_REFUSED.name)
        heliograph.attach_many((id(self), "file"), reloads, self._on_reload)

    def detach(self) -> None:
        """Detach all handlers."""
        for handler in ("requests", "writes", "clients", "taken", "file"):
            with suppress(heliograph.HandlerNotFoundError):  # it crashed or was never attached
                heliograph.detach((id(self), handler))

    def _on_reload(
        self, _event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        self.file_problems = []
        if faults := metadata.get("faults"):
            about = "The changed configuration was rejected; the previous one is still in use"
            failure = " ".join(faults[:_MAX_CONFIG_ERRORS_SHOWN])
            if len(faults) > _MAX_CONFIG_ERRORS_SHOWN:
                failure += f" The log has all {len(faults)} errors."
            problem = {"part": "file", "about": about, "failure": failure}
            self.file_problems.append({**problem, "since": to_ms(time.time())})

    # -- Requests to devices ----------------------------------------------------------------------

    def requests(self, address: DeviceAddress) -> RequestStats:
        """Return a device's request statistics for the last `counted` seconds, at most 60."""
        now = time.monotonic()
        counts = self._requests[address].counts(now)
        seconds = min(_WINDOW_S, max(1.0, now - self._polling_since.get(address, self._started_at)))
        return {
            "counted": round(seconds),
            "requests": counts["requests"],
            "failed": counts["failed"],
            "p95": _p95_ms(counts),
            "busy": round(counts["busy"] / 1e6 / seconds, 4),
        }

    def seconds_since_success(self, address: DeviceAddress) -> float:
        """Return the seconds since a request to a device last succeeded, or 0 if none has."""
        now = time.monotonic()
        return now - self._last_success_at.get(address, now)

    def recent_attempts(self, address: DeviceAddress) -> list[Attempt]:
        """Return the requests of the last failed poll, and the successful request after them."""
        return self._attempts.get(address, [])

    def _on_device_taken(
        self, _event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        # Another gateway may have polled the device in between, so older statistics have a gap.
        address = self._address_of_device(metadata["device"])
        self._polling_since[address] = time.monotonic()
        self._requests.pop(address, None)
        self._last_success_at.pop(address, None)

    def _on_request(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _config: object,
    ) -> None:
        failure = metadata["reason"] if event.endswith(".exception") else None
        if failure is None:
            failure = getattr(metadata["result"], "reason", None)
        if failure == "demoted":  # nothing was sent
            return
        address = _address_of(metadata)
        line = address[:2]  # without the unit ID
        # A line carries one request at a time, so exclude the time queued behind another request.
        now = time.monotonic()
        duration_s = min(
            measurements["duration"] / 1e9, now - self._line_free_at.get(line, -math.inf)
        )
        self._line_free_at[line] = now
        outcome = _latency_bucket(duration_s) if failure is None else "failed"
        counts: dict[str | int, int] = {"requests": 1, "busy": round(1e6 * duration_s), outcome: 1}
        self._requests[address].add(now, counts)
        if failure is None:
            self._last_success_at[address] = now
        attempts = self._attempts.get(address)
        if failure is None and (attempts is None or "good" in attempts[-1]):
            return
        attempt: Attempt = {
            "at": to_ms(time.time() - duration_s),
            "asked": _describe_request(event, metadata),
            "took": round(1000 * duration_s, 2),
            "said": "responded" if failure is None else str(failure) or type(failure).__name__,
        }
        if failure is None:
            attempt["good"] = True
        if attempts is None or "good" in attempts[-1]:
            attempts = self._attempts[address] = []
        attempts.append(attempt)
        del attempts[:-_MAX_ATTEMPTS_SHOWN]

    # -- Clients ----------------------------------------------------------------------------------

    def clients(self) -> list[tuple[str, str, Mapping[str | int, int]]]:
        """Return the last minute's counts per client and device, and evict idle clients."""
        now = time.monotonic()
        for key in [key for key, window in self._clients.items() if not window.counts(now)]:
            del self._clients[key]
        return [(*key, window.counts(now)) for key, window in self._clients.items()]

    def _on_client_served(
        self, _event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        cached = metadata["source"] in {"memory", "joined"}
        window = self._clients[metadata["client"], metadata["device"]]
        failed = metadata["source"] == "refused"
        window.add(time.monotonic(), {"requests": 1, "cached": cached, "failed": failed})

    # -- Writes -----------------------------------------------------------------------------------

    def _on_write(
        self, event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        if "device" not in metadata:  # a lease whose record is unreadable
            return
        write = {
            "at": to_ms(time.time()),
            "device": metadata["device"],
            "value": metadata["mapping"],
            "old": metadata.get("old", ""),
            "new": metadata["new"],
            "writer": metadata["writer"],
            "reason": metadata.get("reason", ""),
        }
        if event in {"gateway.write.refused", "gateway.write.abandoned"}:
            write["refused"] = write["reason"]
            write["reason"] = ""
        elif event == "gateway.write.reverted":
            write["reason"] = f"the lease held by {write['writer']} expired"
            write["writer"] = "the gateway"
        elif event == "gateway.write.adjusted":
            write["writer"] = "the device"
        elif event == "gateway.write.overruled":
            write["reason"] = f"{write['writer']} had written a different value"
            write["writer"] = "another client"
        if self.writes and write["at"] < (before := _write_order(self.writes[0])):
            write["order"] = before + 1  # the clock was set back
        self.writes.appendleft(write)


def latest_writes(writes: Iterable[Row]) -> list[Row]:
    """Return the most recent writes, newest first."""
    return sorted(writes, key=lambda write: -_write_order(write))[:MAX_WRITES]


def _write_order(write: Mapping[str, Any]) -> float:
    return float(write.get("order", write["at"]))


def device_address(polls: Polls, name: str) -> DeviceAddress:
    """Return the address of a device, which consists of None if this gateway doesn't poll it."""
    device = polls.device(name)
    return _address_of({} if device is None else device.unit.operation)


def _address_of(metadata: Mapping[str, Any]) -> DeviceAddress:
    """Return a device's address from the metadata of a request event."""
    return metadata.get("server_address"), metadata.get("server_port"), metadata.get("unit_id")


def _describe_request(event: str, metadata: Mapping[str, Any]) -> str:
    count = metadata["address_count"]
    kind = metadata["object_type"].replace("_", " ")
    verb = "write " if ".write_" in event else ""
    return f"{verb}{count} {kind}{'s' * (count != 1)} from {metadata['starting_address']}"


def _latency_bucket(seconds: float) -> int:
    """Return a duration's latency bucket, rounding up so that the p95 is an upper bound."""
    return math.ceil(_BUCKETS_PER_DOUBLING * math.log2(max(seconds, 1e-4)))
