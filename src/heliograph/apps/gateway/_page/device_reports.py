# SPDX-License-Identifier: Apache-2.0
"""Describe devices for the page, whether this gateway polls them or another one does."""

from __future__ import annotations

import math
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Literal, cast
from weakref import WeakKeyDictionary

from heliograph import modboss
from heliograph._util.scalars import single
from heliograph.apps.gateway._config.alarm_limits import to_finite_float
from heliograph.apps.gateway._config.gateway_config import DeviceConfig, GatewayConfig
from heliograph.apps.gateway._devices.states import NO_BITS, to_text_value
from heliograph.apps.gateway._page.entries import (
    DeviceEntry,
    LineEntry,
    RequestStats,
    ValueEntry,
    as_stale,
    to_ms,
)
from heliograph.apps.gateway._page.event_stats import EventStats, device_address
from heliograph.apps.gateway._page.traffic import STALE_AFTER_S
from heliograph.apps.gateway._page.value_layout import ValueLayout
from heliograph.modboss.errors import WrongCountError
from heliograph.modboss.faults import CorruptReplyError, DesyncError, ExceptionReplyError
lazy from heliograph.apps.gateway._alarms import AlarmWatch
lazy from heliograph.apps.gateway._cluster.fleet import Fleet
lazy from heliograph.apps.gateway._devices.polls import Polls, Status
lazy from heliograph.modboss._poll_groups import PollGroup

OVERVIEW_VALUES: Final = 4
"""The number of values per device in the overview."""

_GATEWAY_EXCEPTION_CODES: Final = (10, 11)
"""The Modbus exception codes with which a converter reports an unreachable device behind it."""
_MIN_ROUNDED_INTEGER: Final = 10**15
"""Numbers are sent with 15 digits, so a longer integer, such as a serial number, is a string."""
_REQUEST_DETAILS: Final = re.compile(r"^.*?, function \d+ at address [^:]*: |^that was a probe.*")
"""The parts of a link error's clauses that only say which request or probe was the latest."""
_FAILED_STATES: Final = ("failing", "silent")
_REQUEST_STAT_KEYS: Final = frozenset(RequestStats.__annotations__)


class DeviceReports:
    """Builds the page's entry and the chart samples of each device.

    Args:
        config: Returns the gateway's current configuration.

    Attributes:
        slow_lines: The problems of the connections that skip polls, by address.
    """

    def __init__(
        self,
        config: Callable[[], GatewayConfig],
        fleet: Fleet,
        polls: Polls,
        alarm_watch: AlarmWatch,
        event_stats: EventStats,
    ) -> None:
        self.slow_lines: Mapping[str, Exception] = {}
        self._config = config
        self._gateway_name = config().name
        self._fleet = fleet
        self._polls = polls
        self._alarm_watch = alarm_watch
        self._event_stats = event_stats
        self._layouts: WeakKeyDictionary[type[modboss.Schema], ValueLayout] = WeakKeyDictionary()
        self._group_tag = ""
        self._group_tag_config: GatewayConfig | None = None
        """The configuration for which `_group_tag` was chosen."""

    def _describe_config(self, device: DeviceConfig) -> DeviceEntry:
        return {
            "name": device.name,
            "group": device.tags.get(self._most_common_tag(), ""),
            "line": str(device.transport).removeprefix("tcp://"),
            "unit": device.unit,
            "schema": device.place,
            "every": _poll_interval(device),
        }

    def _most_common_tag(self) -> str:
        config = self._config()
        if self._group_tag_config is not config:
            counts = Counter(tag for device in config.devices.values() for tag in device.tags)
            self._group_tag = max(counts, key=lambda tag: counts[tag], default="")
            self._group_tag_config = config
        return self._group_tag

    # -- Devices that this gateway polls ----------------------------------------------------------

    def describe_local(
        self, device: DeviceConfig, status: Status, *, detailed: bool
    ) -> DeviceEntry:
        """Describe a device, with all values and its last failed poll if `detailed` is true."""
        address = device_address(self._polls, device.name)
        groups = self._polls.groups(device.name)
        entry = self._describe_config(device)
        duration_s = status.duration_s
        if status.state in _FAILED_STATES:
            # The state only changes once all retries have failed, long after the outage began.
            duration_s = max(duration_s, self._event_stats.seconds_since_success(address))
            entry["age"] = round(duration_s, 1)
        elif read_at := max((group.at for group in groups), default=0.0):
            entry["age"] = _age_s(read_at)
        entry["by"] = self._gateway_name
        entry["state"] = status.state
        entry["since"] = to_ms(time.time() - duration_s)
        if status.failure:
            rejection = _classify_rejection(groups)
            # Only an exception response is about the addresses that were requested.
            is_exception = isinstance(rejection, int)
            entry["failure"] = status.failure if is_exception else _extract_cause(status.failure)
            if rejection is not None:
                entry["refused"] = rejection
        if status.demoted:
            entry["demoted"] = True
        if status.doubts_since is not None:
            entry["doubt"] = next(iter(status.doubts.values()))
            entry["doubted"] = len(status.doubts)
            entry["doubted_since"] = to_ms(status.doubts_since)
        if (problem := self.slow_lines.get(str(device.transport))) is not None:
            entry["slow"] = str(problem).removeprefix("too slow: ")
        entry.update(self._describe_values(device, status, detailed=detailed))
        if status.state == "disabled":
            return entry  # the requests to its address are another device's
        if detailed:
            entry["tries"] = self._event_stats.recent_attempts(address)
        return {**entry, **self._event_stats.requests(address)}

    def _describe_values(
        self, device: DeviceConfig, status: Status, *, detailed: bool
    ) -> DeviceEntry:
        """Return a device's `values`, most important first, and its `value_count`.

        Unless `detailed` is true, return only the first few, plus any that are in alarm or missing.
        """
        mappings = self._polls.mappings(device.name)
        groups = self._polls.groups(device.name)
        latest_groups = _latest_groups(groups, status)
        # Values that were never available aren't reported, because many devices implement only part
        # of their register map. Values with a limit are, because their alarm can't be raised.
        missing = {
            name: absence
            for name, absence in status.missing.items()
            if absence.reported or absence.deferred or name in device.limits
        }
        in_alarm = {
            alarm.mapping for alarm in self._alarm_watch.alarms if alarm.device == device.name
        }
        reportable = latest_groups.keys() | missing.keys()
        layout = self._layout(device)
        names = layout.order(
            (name for group in groups for name in group.names if name in reportable), device.limits
        )
        value_count = len(names)
        if not detailed:
            urgent = [
                name for name in names[OVERVIEW_VALUES:] if name in in_alarm or name in missing
            ]
            names = names[:OVERVIEW_VALUES] + urgent

        entries = []
        for name in names:
            mapping = mappings.get(name)
            group = latest_groups.get(name)
            value = None if group is None else group.values[name]
            if name in status.missing and value == 0:
                value = None  # a lifetime total of 0 is not a reading
            entry: ValueEntry = {
                "name": name,
                "unit": "" if mapping is None else mapping.unit or "",
                "value": None if mapping is None else _to_json(mapping, value),
            }
            entry.update(cast("ValueEntry", layout.attributes(name)))
            if group is not None and group.failure is None:
                if detailed and (group.every or 0) > _poll_interval(device):
                    entry["age"] = _age_s(group.at)
                if status.state in _FAILED_STATES and _is_current(group, status):
                    entry["current"] = True
            if (limits := device.limits.get(name)) is not None:
                if limits.above is not None:
                    entry["above"] = limits.above
                if limits.below is not None:
                    entry["below"] = limits.below
            if name in in_alarm:
                entry["alarm"] = True
            if name in status.doubts:
                entry["implausible"] = True
            if name in missing:
                entry["missing"] = missing[name].reason
                entry["since"] = to_ms(missing[name].since)
            elif name in status.missing:
                entry["unsupplied"] = True
            entries.append(entry)
        return {"values": entries, "value_count": value_count}

    def _layout(self, device: DeviceConfig) -> ValueLayout:
        # Prefer the polled device's schema, because a SunSpec device's changes once it is read.
        polled = self._polls.device(device.name)
        schema = device.schema if polled is None else polled.schema
        if schema not in self._layouts:
            self._layouts[schema] = ValueLayout(schema)
        return self._layouts[schema]

    def sample_local(self, name: str, step_s: float) -> dict[str, float]:
        """Return a device's current numeric values, for charts with a point every `step_s`."""
        status = self._polls.status(name)
        if status is None:
            return {}
        groups = self._polls.groups(name)
        current_groups = {group for group in groups if _is_current(group, status, step_s)}
        return {
            mapping: number
            for mapping, group in _latest_groups(groups, status).items()
            if group in current_groups
            and mapping not in status.missing
            and (number := to_finite_float(group.values[mapping])) is not None
        }

    # -- Devices that other gateways poll ---------------------------------------------------------

    def describe_remote(self, device: DeviceConfig) -> DeviceEntry:
        """Describe a device as reported by the gateway that polls it."""
        peers = self._fleet.peers
        gateway = self._fleet.poller_of(device.name)
        entry: DeviceEntry = {"state": "elsewhere", "values": []}
        if peers is not None and gateway is not None:
            report = peers.remote_devices.get(gateway, {}).get(device.name)
            if report is not None:
                entry = _age_report(*report)
        return {**entry, **self._describe_config(device), "by": gateway}

    def sample_remote(self, step_s: float) -> dict[str, dict[str, float]]:
        """Return the current numeric values of the other gateways' devices, by device name."""
        if self._fleet.peers is None:
            return {}
        devices = self._config().devices
        now = time.monotonic()
        samples = {}
        for reports in self._fleet.peers.remote_devices.values():
            for name, (report, received_at) in reports.items():
                if name not in devices or now - received_at >= STALE_AFTER_S:
                    continue
                # A gateway that was suspended reports outdated readings.
                if _is_fresh(report.get("age", 0.0), _poll_interval(devices[name]), step_s):
                    samples[name] = _extract_numbers(report)
        return samples


def leading_values(values: list[ValueEntry], count: int, *, missing: bool) -> list[ValueEntry]:
    """Return the first `count` values, plus those in alarm and optionally the missing ones."""
    return values[:count] + [
        value for value in values[count:] if "alarm" in value or (missing and "missing" in value)
    ]


def summarize_lines(devices: Iterable[DeviceEntry]) -> list[LineEntry]:
    """Aggregate the request statistics of the devices on each connection."""
    lines: dict[str, LineEntry] = {}
    counted_units = set()
    for device in devices:
        if not device.keys() >= _REQUEST_STAT_KEYS:
            continue
        address = device["line"]
        if address not in lines:
            lines[address] = {
                "address": address,
                "devices": 0,
                "counted": device["counted"],
                "requests": 0,
                "failed": 0,
                "p95": None,
                "busy": 0.0,
            }
        line = lines[address]
        line["devices"] += 1
        # Two configured devices can refer to the same unit, and then share their statistics.
        unit = (device["by"], address, device["unit"])
        if unit in counted_units:
            continue
        counted_units.add(unit)
        line["counted"] = min(line["counted"], device["counted"])
        line["requests"] += device["requests"]
        line["failed"] += device["failed"]
        line["busy"] = round(min(1.0, line["busy"] + device["busy"]), 3)
        line["p95"] = max(line["p95"] or 0.0, device["p95"] or 0.0) or None
        if "slow" in device:
            line["problem"] = device["slow"]
    return list(lines.values())


def _poll_interval(device: DeviceConfig) -> float:
    return min(group.every for group in device.groups)


def _age_s(read_at: float) -> float:
    return round(max(0.0, time.time() - read_at), 1)


def _is_fresh(age_s: float, interval_s: float | None, step_s: float) -> bool:
    """Return whether a reading is recent enough to sample. An overdue poll may not fail yet."""
    return interval_s is None or age_s < max(interval_s + STALE_AFTER_S, step_s)


def _is_working(group: PollGroup, status: Status) -> bool:
    """Return whether a group's last poll succeeded, and did so after any outage began."""
    predates_outage = status.state in _FAILED_STATES and group.at <= status.since
    return group.failure is None and not predates_outage


def _is_current(group: PollGroup, status: Status, step_s: float = 0.0) -> bool:
    return _is_working(group, status) and _is_fresh(time.time() - group.at, group.every, step_s)


def _latest_groups(groups: Iterable[PollGroup], status: Status) -> dict[str, PollGroup]:
    """Return the group with the latest reading of each value, which may be in several groups."""

    def recency(group: PollGroup) -> tuple[bool, float]:
        if _is_working(group, status):
            return True, group.at
        # A failed attempt also advances `at`, so assume that the fastest group read the value last.
        return False, -(group.every or 0.0)

    return {name: group for group in sorted(groups, key=recency) for name in group.values}


def _classify_rejection(groups: Sequence[PollGroup]) -> int | Literal["invalid"] | None:
    """Return a failing device's exception code, "invalid", or None if it doesn't respond."""
    failures = [group.failure for group in groups]
    codes = [failure.code for failure in failures if isinstance(failure, ExceptionReplyError)]
    if codes and codes[0] not in _GATEWAY_EXCEPTION_CODES:
        return codes[0]
    invalid_responses = (WrongCountError, CorruptReplyError, DesyncError)
    if any(isinstance(failure, invalid_responses) for failure in failures):
        return "invalid"
    return None


def _extract_cause(failure: str) -> str:
    """Return a failure's message without the request, which changes with every attempt."""
    clauses = (_REQUEST_DETAILS.sub("", clause) for clause in failure.split("; "))
    return "; ".join(dict.fromkeys(filter(None, clauses)))


def _to_json(mapping: modboss.Mapping, value: object) -> float | bool | str | None:
    """Convert a value for JSON: a number, a boolean or a label."""
    if value is None or isinstance(value, bool):
        return value
    label = to_text_value(mapping, value)
    if label is not None:
        return label.text
    if isinstance(value, int) and abs(value) >= _MIN_ROUNDED_INTEGER:
        return str(value)
    number = to_finite_float(value)
    if number is not None:
        if mapping.codec_name.startswith("float32"):
            number = single(number)
        rounded = float(f"{number:.15g}")  # removes the rounding error of a scale factor
        return rounded if math.isfinite(rounded) else number  # the largest floats round to infinity
    return None if isinstance(value, float) else _to_text(mapping, value)


def _to_text(mapping: modboss.Mapping, value: object) -> str:
    """Format a value, such as a bit field, an array or one of their parts."""
    if isinstance(value, dict):
        return ", ".join(f"{key}: {_to_text(mapping, part)}" for key, part in value.items())
    if isinstance(value, list):
        if all(isinstance(element, bool) for element in value):
            return ", ".join(f"bit{index}" for index, bit in enumerate(value) if bit) or NO_BITS
        return ", ".join(_to_text(mapping, element) for element in value)
    if isinstance(value, float):
        # A float32 has seven significant digits. Larger numbers are rounded to avoid an exponent.
        return f"{value:.7g}" if abs(value) < 1e6 else f"{value:.0f}"
    if (label := to_text_value(mapping, value)) is not None:
        return label.text
    return "–" if value is None else str(value)


def _age_report(report: Mapping[str, Any], received_at: float) -> DeviceEntry:
    """Adjust a peer's description of a device for the time that has passed since it arrived."""
    elapsed_s = time.monotonic() - received_at
    entry = {**report, "age": round(report.get("age", 0.0) + elapsed_s, 1)}
    entry.pop("numbers", None)
    if entry["state"] in _FAILED_STATES:  # the other gateway's clock may differ
        entry["since"] = to_ms(time.time() - entry["age"])
    if elapsed_s >= STALE_AFTER_S:
        # A stale report still shows a failure, but doesn't claim success.
        for key in _REQUEST_STAT_KEYS:
            entry.pop(key, None)
        entry["values"] = as_stale(entry["values"])
        if entry["state"] == "ok":
            entry["state"] = "elsewhere"
    return cast("DeviceEntry", entry)  # `Peers` validated it on arrival


def _extract_numbers(report: Mapping[str, Any]) -> dict[str, float]:
    """Extract the numeric values from a peer's description of a device."""
    if report["state"] != "ok":
        return {}
    values = report.get("numbers") or {entry["name"]: entry["value"] for entry in report["values"]}
    return {
        name: number
        for name, value in values.items()
        if (number := to_finite_float(value)) is not None
    }
