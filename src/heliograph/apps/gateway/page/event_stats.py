# SPDX-License-Identifier: Apache-2.0
"""What a gateway's page learns from events: requests to devices, clients, and writes."""

from __future__ import annotations

import math
import time
from collections import Counter, defaultdict, deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import heliograph
from heliograph.apps.gateway import events

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

Place: TypeAlias = tuple[object, object, object]
"""Host or serial port, TCP port, and unit id."""

_MINUTE: Final = 60.0
_PART: Final = 1.0
_FINE: Final = 10
"""Durations are counted in steps of a tenth of their power of two."""
_TRIES: Final = 5
"""Requests that are shown of a failed reading."""
_FAULTS: Final = 3
"""Problems of a refused file that are shown; the log has all."""
WRITES: Final = 100
"""Writes that are kept."""
_REQUESTS: Final = tuple(
    f"modboss.{kind}_callback.{end}" for kind in ("read", "write") for end in ("stop", "exception")
)
_WRITTEN: Final = tuple(
    f"gateway.write.{each}" for each in ("done", "refused", "reverted", "overruled")
)


class Minute:
    """Counts of the last minute. What is older leaves them in steps of a second.

    The keys are `requests`, `failed`, `remembered` for answers to clients for which the device was
    not asked, `busy` for microseconds of requests, and a number for each step of durations.
    """

    __slots__ = ("_parts", "_total")

    def __init__(self) -> None:
        self._total: Counter[str | int] = Counter()
        self._parts: deque[tuple[float, dict[str | int, int]]] = deque()
        """When each part began, and what it has of the total."""

    def add(self, now: float, counts: Mapping[str | int, int]) -> None:
        """Count something that happens now, in seconds of the monotonic clock."""
        if not self._parts or now - self._parts[-1][0] >= _PART:
            self.counts(now)
            self._parts.append((now, {}))
        part, total = self._parts[-1][1], self._total
        for key, count in counts.items():
            part[key] = part.get(key, 0) + count
            total[key] += count

    def counts(self, now: float) -> Counter[str | int]:
        """Give what was counted in the minute before now."""
        while self._parts and now - self._parts[0][0] > _MINUTE:
            self._total -= Counter(self._parts.popleft()[1])
        return self._total


def _most(counts: Mapping[str | int, int]) -> float | None:
    """Give the milliseconds within which 95 % of the answers came; None without any."""
    steps = sorted((key, count) for key, count in counts.items() if isinstance(key, int))
    wanted, counted = 0.95 * sum(count for _, count in steps), 0
    for step, count in steps:
        counted += count
        if counted >= wanted:
            return math.ceil(10_000 * 2 ** (step / _FINE)) / 10
    return None


class Observed:
    """Handles events until `detach`.

    Args:
        place: Says where a device is that this gateway polls.

    Attributes:
        writes: What was written and refused, the newest first.
        file_problems: Why the gateway has refused its changed file, until it takes one.
    """

    def __init__(self, place: Callable[[str], Place]) -> None:
        self._place = place
        self._taken: dict[Place, float] = {}
        """When this gateway began to poll each device, in seconds of the monotonic clock."""
        self.writes: deque[dict[str, Any]] = deque(maxlen=WRITES)
        self.file_problems: list[dict[str, Any]] = []
        self._requests: defaultdict[Place, Minute] = defaultdict(Minute)
        self._free: dict[tuple[object, object], float] = {}
        """When the latest request on each line ended, in seconds of the monotonic clock."""
        self._answered: dict[Place, float] = {}
        self._began = time.monotonic()
        self._tries: dict[Place, list[dict[str, Any]]] = {}
        """The requests of each device's last failed reading, until one was answered."""
        self._clients: defaultdict[tuple[str, str], Minute] = defaultdict(Minute)

    def attach_frequent(self) -> None:
        """Count requests from now on. That costs each request some time."""
        self._began = time.monotonic()
        heliograph.attach_many((id(self), "requests"), _REQUESTS, self._requested)
        heliograph.attach((id(self), "clients"), "gateway.client.served", self._served)
        heliograph.attach((id(self), "taken"), events.DEVICE_TAKEN.name, self._took)

    def attach_rare(self) -> None:
        """Keep writes and refused files from now on."""
        heliograph.attach_many((id(self), "writes"), _WRITTEN, self._written)
        reloads = (events.RELOADED.name, events.RELOAD_REFUSED.name)
        heliograph.attach_many((id(self), "file"), reloads, self._reloaded)

    def detach(self) -> None:
        """Take no more."""
        for each in ("requests", "writes", "clients", "taken", "file"):
            with suppress(heliograph.HandlerNotFoundError):  # it has failed, or was never needed
                heliograph.detach((id(self), each))

    def _reloaded(
        self, _event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        self.file_problems = []
        if faults := metadata.get("faults"):
            about = "The changed file was refused; the gateway goes on with the one before"
            problem = {"part": "file", "about": about, "failure": " ".join(faults[:_FAULTS])}
            self.file_problems.append({**problem, "since": round(1000 * time.time())})

    # -- Requests to devices ----------------------------------------------------------------------

    def requests(self, place: Place) -> dict[str, Any]:
        """Say how the requests to a device went in the last `counted` seconds, at most 60."""
        now = time.monotonic()
        counts = self._requests[place].counts(now)
        seconds = min(_MINUTE, max(1.0, now - self._taken.get(place, self._began)))
        return {
            "counted": round(seconds),
            "requests": counts["requests"],
            "failed": counts["failed"],
            "p95": _most(counts),
            "busy": round(counts["busy"] / 1e6 / seconds, 4),
        }

    def unanswered(self, place: Place) -> float:
        """Give the seconds since a request to a device last succeeded; 0 if none has."""
        now = time.monotonic()
        return now - self._answered.get(place, now)

    def tries(self, place: Place) -> list[dict[str, Any]]:
        """List the requests of the last reading that failed, with the answer to the next one."""
        return self._tries.get(place, [])

    def _took(
        self, _event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        # Another gateway may have polled it meanwhile, so what is known from before has a gap.
        place = self._place(metadata["device"])
        self._taken[place] = time.monotonic()
        self._requests.pop(place, None)
        self._answered.pop(place, None)

    def _requested(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _config: object,
    ) -> None:
        place = place_of(metadata)
        # A line carries one request at a time. The wait behind another one is not the device's.
        now = time.monotonic()
        took = min(measurements["duration"] / 1e9, now - self._free.get(place[:2], -math.inf))
        self._free[place[:2]] = now
        failure = metadata["reason"] if event.endswith(".exception") else None
        if failure is None:
            failure = getattr(metadata["result"], "reason", None)
        outcome = _step(took) if failure is None else "failed"
        counts: dict[str | int, int] = {"requests": 1, "busy": round(1e6 * took), outcome: 1}
        self._requests[place].add(now, counts)
        if failure is None:
            self._answered[place] = now
        known = self._tries.get(place)
        if failure is None and (known is None or "good" in known[-1]):
            return
        tried = {
            "at": round(1000 * (time.time() - took)),
            "asked": _asked(event, metadata),
            "took": round(1000 * took, 2),
            "said": "answered" if failure is None else str(failure) or type(failure).__name__,
        }
        if failure is None:
            tried["good"] = True
        if known is None or "good" in known[-1]:
            known = self._tries[place] = []
        known.append(tried)
        del known[:-_TRIES]

    # -- Clients ----------------------------------------------------------------------------------

    def clients(self) -> list[tuple[str, str, Mapping[str | int, int]]]:
        """List the clients of the last minute, with the devices that they read; forget others."""
        now = time.monotonic()
        for key in [key for key, minute in self._clients.items() if not minute.counts(now)]:
            del self._clients[key]
        return [(*key, minute.counts(now)) for key, minute in self._clients.items()]

    def _served(
        self, _event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        remembered = metadata["source"] in {"memory", "joined"}
        minute = self._clients[metadata["client"], metadata["device"]]
        failed = metadata["source"] == "refused"
        minute.add(time.monotonic(), {"requests": 1, "remembered": remembered, "failed": failed})

    # -- Writes -----------------------------------------------------------------------------------

    def _written(
        self, event: str, _measurements: object, metadata: Mapping[str, Any], _config: object
    ) -> None:
        found = {
            "at": round(1000 * time.time()),
            "device": metadata["device"],
            "value": metadata["mapping"],
            "old": metadata.get("old", ""),
            "new": metadata["new"],
            "writer": metadata["writer"],
            "reason": metadata.get("reason", ""),
        }
        if event == "gateway.write.refused":
            found["refused"], found["reason"] = found["reason"], ""
        elif event == "gateway.write.reverted":
            found["reason"] = f"the lease has ended; it was held by {found['writer']}"
            found["writer"] = "the gateway"
        elif event == "gateway.write.overruled":
            found["reason"] = f"{found['writer']} had written another value"
            found["writer"] = "another program"
        if self.writes and found["at"] < (before := _place_in_time(self.writes[0])):
            found["order"] = before + 1  # the clock was set back
        self.writes.appendleft(found)


def latest(writes: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Give the writes that are kept, the newest first."""
    return sorted(writes, key=lambda each: -_place_in_time(each))[:WRITES]


def _place_in_time(write: Mapping[str, Any]) -> float:
    return float(write.get("order", write["at"]))


def place_of(about: Mapping[str, Any]) -> Place:
    """Say where a device is, by what events of requests to it carry."""
    return about.get("server_address"), about.get("server_port"), about.get("unit_id")


def _asked(event: str, metadata: Mapping[str, Any]) -> str:
    count, kind = metadata["address_count"], metadata["object_type"].replace("_", " ")
    verb = "write " if ".write_" in event else ""
    return f"{verb}{count} {kind}{'s' * (count != 1)} from {metadata['starting_address']}"


def _step(seconds: float) -> int:
    """Count a duration in steps of 7 %, rounded up so that "95 % under" is true."""
    return math.ceil(_FINE * math.log2(max(seconds, 1e-4)))
