# SPDX-License-Identifier: Apache-2.0
"""Debounces the log lines about failing devices and missing values. Performs no I/O.

An inverter that shuts down for the night loses one value after another, flaps for a while, and
finally goes offline. Each step is an event, but the log should contain a single line.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

STABLE_AFTER_S: Final = 600.0
"""How long a state must last before it is logged, if it is not urgent or the device is flapping.
Chosen to exceed the time that most inverters take to shut down."""
_MIN_OUTAGE_S: Final = 60.0
"""How long a device must fail before that is logged, and the longest that a recovery must last.
A weak link loses every attempt of a reading several times a day, which is not worth a line."""
_STARTUP_GRACE_S: Final = 5.0
"""The delay before logging values that are missing from the start, as with a wrong device file."""
_MAX_LISTED_NAMES: Final = 3
"""The maximum number of values that one line lists."""


class EventLine(NamedTuple):
    """An event to log."""

    event: str
    measurements: dict[str, Any]
    metadata: dict[str, Any]


@dataclass(slots=True)
class _Device:
    """The debouncing state of one device. Times are in seconds."""

    taken: float
    labels: dict[str, Any]
    failing: dict[str, Exception] = field(default_factory=dict)
    """The error of each failing group."""
    missing: dict[str, str] = field(default_factory=dict)
    """The reason for each missing value."""
    changed: float = 0.0
    """When `failing` or `missing` last changed."""
    lines: int = 0
    """The number of failure and recovery lines since the device was last stable."""
    silent_since: float | None = None
    """When the failure began, if it has been logged."""
    logged_missing: dict[str, float] = field(default_factory=dict)
    """The values that have been logged as missing, and when each went missing."""


class SilenceFilter:
    """Absorbs failure and recovery events, and decides when they warrant a log line."""

    def __init__(self) -> None:
        self._devices: dict[str, _Device] = {}

    def take(self, event: str, metadata: Mapping[str, Any], now: float) -> bool:
        """Process an event, and return whether it was absorbed, to be reported later by `due`.

        The caller logs all other events unchanged. `now` is in seconds on a monotonic clock.
        """
        if event == "gateway.device.taken":
            labels = {key: metadata[key] for key in ("gateway", "device")}
            self._devices[metadata["device"]] = _Device(now, labels, changed=now)
        elif event == "gateway.device.given_up":
            self._devices.pop(metadata["device"], None)
        device = self._devices.get(metadata.get("device", ""))
        if device is None or event not in _DEBOUNCED_EVENTS:
            return False
        if now - device.changed >= STABLE_AFTER_S:
            device.lines = 0
        device.changed = now
        match event:
            case "gateway.device.failing":
                device.failing[metadata["group"]] = metadata["failure"]
            case "gateway.device.recovered":
                device.failing.pop(metadata["group"], None)
            case "gateway.value.missing":
                device.missing[metadata["mapping"]] = metadata["reason"]
            case _:
                device.missing.pop(metadata["mapping"], None)
        return True

    def due(self, now: float) -> list[EventLine]:
        """Return the lines to log now. Call about once a second."""
        return [line for device in self._devices.values() for line in _due_lines(device, now)]


_DEBOUNCED_EVENTS: Final = frozenset(
    {
        "gateway.device.failing",
        "gateway.device.recovered",
        "gateway.value.missing",
        "gateway.value.returned",
    }
)


def _due_lines(device: _Device, now: float) -> list[EventLine]:
    stable_s = now - device.changed
    silent_since = device.silent_since
    is_starting = now - device.taken <= STABLE_AFTER_S
    newly_missing = [mapping for mapping in device.missing if mapping not in device.logged_missing]
    if device.failing and silent_since is None:
        # Wait out flapping and weak links, but log a failure soon after startup immediately.
        if device.lines:
            required_s = STABLE_AFTER_S
        elif is_starting:
            required_s = 0.0
        else:
            required_s = _MIN_OUTAGE_S
        if stable_s < required_s:
            return []
        device.lines += 1
        device.silent_since = device.changed
        [failure, *_] = device.failing.values()
        reasons = {"group": ", ".join(device.failing), "failure": failure}
        return [EventLine("gateway.device.failing", {}, {**device.labels, **reasons})]
    if not device.failing and silent_since is not None:
        silent = device.changed - silent_since
        # A device that responds but lacks values may be about to go offline again.
        is_unsettled = device.lines > 1 or newly_missing
        if stable_s < (STABLE_AFTER_S if is_unsettled else min(silent, _MIN_OUTAGE_S)):
            return []
        device.lines += 1
        device.silent_since = None
        return [
            EventLine("gateway.device.recovered", {"since_silent": _to_ns(silent)}, device.labels)
        ]
    if device.failing or stable_s < (_STARTUP_GRACE_S if is_starting else STABLE_AFTER_S):
        return []
    lines = []
    if newly_missing:
        device.logged_missing |= dict.fromkeys(newly_missing, device.changed)
        reasons = {
            "mapping": _format_names(newly_missing),
            "reason": device.missing[newly_missing[0]],
        }
        lines.append(EventLine("gateway.value.missing", {}, {**device.labels, **reasons}))
    if recovered := [mapping for mapping in device.logged_missing if mapping not in device.missing]:
        missed = device.changed - min(device.logged_missing.pop(mapping) for mapping in recovered)
        names = {**device.labels, "mapping": _format_names(recovered)}
        lines.append(EventLine("gateway.value.returned", {"since_missing": _to_ns(missed)}, names))
    return lines


def _format_names(names: list[str]) -> str:
    omitted_count = len(names) - _MAX_LISTED_NAMES
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (
        f" and {omitted_count} more" if omitted_count > 0 else ""
    )


def _to_ns(seconds: float) -> int:
    return round(seconds * 1e9)
