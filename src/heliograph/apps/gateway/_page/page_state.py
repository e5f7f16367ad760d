# SPDX-License-Identifier: Apache-2.0
"""Build the JSON state that the gateway's page displays. Times are milliseconds since the epoch."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple

from heliograph import __version__
from heliograph.apps.gateway._config.alarm_limits import labels
from heliograph.apps.gateway._config.gateway_config import GatewayConfig
from heliograph.apps.gateway._config.written_values import format_value
from heliograph.apps.gateway._page.device_reports import (
    OVERVIEW_VALUES,
    DeviceReports,
    leading_values,
    summarize_lines,
)
from heliograph.apps.gateway._page.entries import DeviceEntry, Row, to_ms
from heliograph.apps.gateway._page.event_stats import EventStats, device_address, latest_writes
from heliograph.apps.gateway._page.failover import carry_over_state
from heliograph.apps.gateway._page.traffic import Report, Traffic, to_rows
from heliograph.apps.gateway._page.value_history import ValueHistory
lazy from heliograph.apps.gateway._alarms import AlarmWatch
lazy from heliograph.apps.gateway._cluster.fleet import Fleet
lazy from heliograph.apps.gateway._component_health import ComponentHealth
lazy from heliograph.apps.gateway._devices.polls import Polls
lazy from heliograph.apps.gateway._page.export_status import ExportStatusReporter
lazy from heliograph.apps.gateway._writes.write_state import SetPoint

_log: Final = logging.getLogger("heliograph.gateway")

_MAX_TILED_DEVICES: Final = 60
"""With more devices than this, the overview only shows one chart per device."""
_ACTIVE_WINDOW_S: Final = 10.0
"""How long after a browser's request the other gateways are polled every second."""
_MAX_PEER_VALUES: Final = 200
"""The maximum number of values per device sent to another gateway, to bound the message size."""
_MAX_OPEN_DEVICES: Final = 8
"""The maximum number of devices whose details are requested from other gateways at a time."""
_SAMPLE_LEAD_S: Final = 2.0
"""How long before the next chart sample the other gateways are polled for their values."""
_REFRESH_TIMEOUT_S: Final = 0.5
"""How long a newly opened page waits for the other gateways' reports."""
_REFRESH_CHECKS: Final = 10
"""How many times it checks for them in that time."""


class _Outage(NamedTuple):
    """Since when a gateway has been down, and which devices it used to poll."""

    since: float
    devices: frozenset[str]


class PageState:
    """Combines the state of a gateway's components into the data for its page.

    Args:
        config: Returns the gateway's current configuration.
    """

    def __init__(
        self,
        config: Callable[[], GatewayConfig],
        fleet: Fleet,
        polls: Polls,
        watch: AlarmWatch,
        health: ComponentHealth,
        export_status: ExportStatusReporter,
        set_points: Iterable[SetPoint],
    ) -> None:
        self._config = config
        self._startup_config = config()
        """The source of the name and the broker, because a reload doesn't change them."""
        self._gateway_name = self._startup_config.name
        self._fleet = fleet
        self._polls = polls
        self._alarm_watch = watch
        self._health = health
        self._export_status = export_status
        self._set_points = set_points
        self._event_stats = EventStats(partial(device_address, polls))
        self._device_reports = DeviceReports(config, fleet, polls, watch, self._event_stats)
        self._traffic = Traffic()
        self._started_at = time.time()
        self._collecting = False
        self._error_logged = False
        self._history = ValueHistory()
        self._history_started_at = time.monotonic()
        self._next_sample_at = 0.0
        self._last_request_at = -_ACTIVE_WINDOW_S
        """The monotonic time of the latest request from a browser."""
        self._details_requested_at: dict[str, float] = {}
        """The monotonic time at which a browser last requested each remote device's details."""
        self._latest_devices: dict[str, DeviceEntry] = {}
        """The devices of the latest `state`, by name."""
        self._devices_by_gateway: dict[str, set[str]] = {}
        """The devices that each live gateway in the fleet polls."""
        self._outages: dict[str, _Outage] = {}

    # -- Collecting -------------------------------------------------------------------------------

    def start(self) -> None:
        """Start recording infrequent events, in case any gateway serves a page later."""
        self._event_stats.attach_rare()
        if (peers := self._fleet.peers) is not None:
            peers.describe_local_devices = self._describe_for_peer
            peers.local_numbers = self._sample_for_peer
            peers.local_traffic = lambda: to_rows(self._local_report())
            peers.on_remote_traffic = self._traffic.receive
            peers.on_down = self._record_outage

    def start_collecting(self) -> None:
        """Start collecting chart history and request statistics, unless already started."""
        if not self._collecting:
            self._collecting = True
            self._history = ValueHistory()
            self._history_started_at = time.monotonic()
            self._event_stats.attach_frequent()

    def stop(self) -> None:
        """Stop recording and collecting."""
        self._collecting = False
        self._event_stats.detach()

    def poll_state(self) -> None:
        """Sample the current state. Call this about once per second."""
        if self._collecting:
            try:
                self._poll_state()
            except Exception:  # noqa: BLE001 - a bug in the page must not crash the gateway
                if not self._error_logged:
                    self._error_logged = True
                    _log.exception("cannot update the gateway's page, so it may be incomplete")

    def _poll_state(self) -> None:
        now = time.monotonic()
        self._export_status.poll_state()
        self._event_stats.clients()  # evicts idle clients
        gateway_joined = bool(self._fleet.living - self._devices_by_gateway.keys())
        self._update_fleet()
        self._device_reports.slow_lines = self._polls.slow_lines()
        self._details_requested_at = {
            name: requested_at
            for name, requested_at in self._details_requested_at.items()
            if now - requested_at < _ACTIVE_WINDOW_S
        }
        # Poll for chart samples even without a browser, so that charts are complete when one opens.
        # Also poll a new gateway immediately, because it only counts requests once it was polled.
        sample_is_near = now > self._next_sample_at - _SAMPLE_LEAD_S
        needs_reports = gateway_joined or sample_is_near or self._has_active_browser()
        peers = self._fleet.peers
        if peers is not None and needs_reports and self._config().page is not None:
            open_devices = list(self._details_requested_at)[-_MAX_OPEN_DEVICES:]
            peers.request_page_data(open_devices, numbers=sample_is_near)
        if now >= self._next_sample_at:
            self._add_chart_sample()
            sampled_at = max(self._next_sample_at, now - _SAMPLE_LEAD_S)
            self._next_sample_at = sampled_at + self._history.step

    def _add_chart_sample(self) -> None:
        step_s = self._history.step
        # List every device, so that one that is moving to another gateway keeps its history.
        sample: dict[str, dict[str, float]] = {name: {} for name in self._config().devices}
        sample |= self._device_reports.sample_remote(step_s)
        for name in self._polls.statuses():
            sample[name] = self._device_reports.sample_local(name, step_s)
        self._history.add(sample)

    def _has_active_browser(self) -> bool:
        return time.monotonic() - self._last_request_at < _ACTIVE_WINDOW_S

    # -- Endpoints --------------------------------------------------------------------------------

    async def refresh(self) -> None:
        """Poll the other gateways if their reports are stale because no browser was active."""
        peers = self._fleet.peers
        if peers is None or self._has_active_browser():
            return
        peers.request_page_data([])
        for _ in range(_REFRESH_CHECKS):
            if peers.living <= self._traffic.current_reports().keys():
                break
            await asyncio.sleep(_REFRESH_TIMEOUT_S / _REFRESH_CHECKS)

    def state(self) -> dict[str, Any]:
        """Return the state of the whole fleet, without chart data."""
        previous_devices = self._latest_devices if self._has_active_browser() else {}
        self._last_request_at = time.monotonic()
        self._latest_devices = {
            name: carry_over_state(previous_devices.get(name), device)
            for name, device in self._describe_all_devices().items()
        }
        devices = list(self._latest_devices.values())
        self._update_fleet()
        reports = {
            gateway: report
            for gateway, report in self._traffic.current_reports().items()
            if gateway in self._fleet.living
        }
        reports[self._gateway_name] = self._local_report()

        def collect_rows(list_name: str) -> list[Row]:
            return [
                {**row, "gateway": gateway}
                for gateway in sorted(reports)
                for row in reports[gateway][list_name]
            ]

        return {
            "now": to_ms(time.time()),
            "gateway": self._gateway_name,
            "version": __version__,
            "since": to_ms(self._started_at),
            "name": _plant_name(self._startup_config),
            "curves": self._chart_timing(),
            "devices": devices,
            "lines": summarize_lines(devices),
            "alarms": self._alarms(),
            "gateways": self._gateways(reports),
            "clients": collect_rows("clients"),
            "writes": self._writes(),
            "sending": collect_rows("sending"),
            "problems": collect_rows("problems"),
        }

    def curves(self) -> dict[str, Any]:
        """Return the chart data for the values in the latest `state`."""
        count = 1 if len(self._latest_devices) > _MAX_TILED_DEVICES else OVERVIEW_VALUES
        curves = {
            name: {
                value["name"]: points
                for value in leading_values(device["values"], count, missing=False)
                if (points := self._history.points(name, value["name"])) is not None
            }
            for name, device in self._latest_devices.items()
        }
        return {**self._chart_timing(), "curves": curves}

    def device(self, name: str) -> dict[str, Any] | None:
        """Return a device with all its values and chart data, or None if it isn't configured."""
        device = self._config().devices.get(name)
        if device is None:
            return None
        status = self._polls.statuses().get(name)
        if status is None:
            self._details_requested_at[name] = time.monotonic()
            entry = self._device_reports.describe_remote(device)
        else:
            entry = self._device_reports.describe_local(device, status, detailed=True)
        entry = carry_over_state(self._latest_devices.get(name), entry)
        values = [value.copy() for value in entry["values"]]
        for value in values:
            if (points := self._history.points(name, value["name"])) is not None:
                value["curve"] = points
        return {"tries": [], **entry, "curves": self._chart_timing(), "values": values}

    def _chart_timing(self) -> dict[str, int]:
        # The browser drops points before `since`, so it must follow changes to the system clock.
        since = time.time() - (time.monotonic() - self._history_started_at)
        return {"every": to_ms(self._history.step), "since": to_ms(since)}

    # -- Devices and alarms -----------------------------------------------------------------------

    def _describe_all_devices(self) -> dict[str, DeviceEntry]:
        """Describe every configured device for the overview."""
        statuses = self._polls.statuses()
        entries = {}
        for name, device in self._config().devices.items():
            if name in statuses:
                entry = self._device_reports.describe_local(device, statuses[name], detailed=False)
            else:
                entry = self._device_reports.describe_remote(device)
                # A peer sends all values while a browser shows the device's details.
                entry["values"] = leading_values(entry["values"], OVERVIEW_VALUES, missing=True)
            entries[name] = entry
        return entries

    def _describe_for_peer(self, detailed: Collection[str]) -> list[dict[str, Any]]:
        """Describe the devices that this gateway polls, with all values of those in `detailed`."""
        self.start_collecting()
        devices = self._config().devices
        entries: list[dict[str, Any]] = []
        for name, status in self._polls.statuses().items():
            if name not in devices:
                continue  # a reload is about to remove the device
            entry = self._device_reports.describe_local(
                devices[name], status, detailed=name in detailed
            )
            entries.append({**entry, "values": entry["values"][:_MAX_PEER_VALUES]})
        return entries

    def _sample_for_peer(self, name: str) -> dict[str, float]:
        numbers = self._device_reports.sample_local(name, self._history.step)
        return dict(islice(numbers.items(), _MAX_PEER_VALUES))

    def _alarms(self) -> list[Row]:
        devices = self._config().devices
        rows = []
        for alarm in self._alarm_watch.alarms:
            if alarm.device not in devices:
                continue
            mapping = devices[alarm.device].schema.mappings.get(alarm.mapping)
            limits = devices[alarm.device].limits.get(alarm.mapping)
            row = {
                "device": alarm.device,
                "value": alarm.mapping,
                "side": alarm.side,
                "limit": alarm.limit,
                "hysteresis": 0 if limits is None else limits.hysteresis,
                "now": alarm.value,
                "coded": mapping is not None and bool(labels(mapping)),
                "unit": "" if mapping is None else mapping.unit or "",
                "since": to_ms(alarm.since),
            }
            rows.append(row)
        return rows

    # -- Gateways ---------------------------------------------------------------------------------

    def _record_outage(self, gateway: str, devices: frozenset[str]) -> None:
        self._outages[gateway] = _Outage(time.time(), devices.intersection(self._config().devices))
        self._update_fleet()

    def _update_fleet(self) -> None:
        """Record which gateway polls which devices, and remove the outages that have ended."""
        living = self._fleet.living
        if (peers := self._fleet.peers) is not None:
            living &= peers.living | {self._gateway_name}  # the fleet lags until it has rebalanced
        self._devices_by_gateway = {gateway: set() for gateway in living}
        for name in self._config().devices:
            if (poller := self._fleet.poller_of(name)) in self._devices_by_gateway:
                self._devices_by_gateway[poller].add(name)
        # A gateway that was shut down deliberately leaves the cluster, so it isn't listed as down.
        members = self._fleet.members
        self._outages = {
            gateway: outage
            for gateway, outage in self._outages.items()
            if gateway in members and gateway not in living
        }

    def _gateways(self, reports: Mapping[str, Report]) -> list[Row]:
        """List the gateways. One that is missing from `reports` is unresponsive."""
        rows: list[Row] = []
        for name, devices in self._devices_by_gateway.items():
            row: Row = {"name": name, "state": "mute", "devices": len(devices)}
            if name in reports:
                [summary] = reports[name]["gateway"]
                row["state"] = "here" if name == self._gateway_name else "running"
                row["since"] = summary["since"]
                row["clients"] = summary["clients"]
                row["problems"] = summary["problems"]
            rows.append(row)
        for name, outage in self._outages.items():
            row = {
                "name": name,
                "state": "gone",
                "devices": 0,
                "since": to_ms(outage.since),
                "took": sorted(outage.devices),
            }
            rows.append(row)
        return sorted(rows, key=lambda row: row["name"])

    # -- Problems, writes and clients -------------------------------------------------------------

    def _local_report(self) -> Report:
        """Return this gateway's export status, clients, writes and problems."""
        clients = self._clients()
        problems = self._problems()
        totals = {"clients": len(clients), "problems": len(problems)}
        return {
            "gateway": [{"since": to_ms(self._started_at), **totals}],
            "sending": self._export_status.state(),
            "clients": clients,
            "writes": list(self._event_stats.writes),
            "problems": problems,
        }

    def _problems(self) -> list[Row]:
        problems = [
            row
            for row in self._health.state()
            if not self._is_shown_elsewhere(row) and not self._is_resolved(row)
        ]
        return self._event_stats.file_problems + problems

    def _is_resolved(self, problem: Row) -> bool:
        """Return whether a seed has joined since the component health was last updated."""
        peers = self._fleet.peers
        if problem["part"] != "peer" or peers is None:
            return False
        return problem["about"] not in peers.seed_errors

    def _is_shown_elsewhere(self, problem: Row) -> bool:
        """Return whether the page shows a problem with its line, its gateway or the broker."""
        if problem["part"] == "mqtt":
            mqtt = self._startup_config.mqtt
            return mqtt is not None and problem["about"] == f"{mqtt.host}:{mqtt.port}"
        if problem["part"] == "peer":
            return problem["about"].partition(" ")[0] in self._outages
        return bool(problem["part"] == "line")

    def _writes(self) -> list[Row]:
        """Return the write log. The latest write of a value includes its active lease, if any."""
        leases = {
            (set_point.device, set_point.mapping): set_point
            for set_point in self._set_points
            if set_point.until > time.time() and not set_point.reverted
        }
        local_writes = [{**row, "gateway": self._gateway_name} for row in self._event_stats.writes]
        rows = [row.copy() for row in latest_writes([*local_writes, *self._traffic.writes])]
        for row in rows:
            if "refused" in row:
                continue
            if (lease := leases.pop((row["device"], row["value"]), None)) is not None:
                row["until"] = to_ms(lease.until)
                row["safe"] = format_value(lease.safe)
        return rows

    def _clients(self) -> list[Row]:
        devices = self._config().devices
        rows: list[Row] = []
        for client, name, counts in self._event_stats.clients():
            listeners = devices[name].serve if name in devices else ()
            emulated_meter = listeners[0].meter if len(listeners) == 1 else None
            row = {
                "client": client,
                "device": name,
                "listens": " or ".join(listener.listen for listener in listeners),
                "as": emulated_meter or "",
                "requests": counts["requests"],
                "refused": counts["failed"],
                "memory": round(counts["cached"] / counts["requests"], 3),
            }
            rows.append(row)
        return sorted(rows, key=lambda row: -row["requests"])


def _plant_name(config: GatewayConfig) -> str:
    """Return the page's title: the node name in a cluster, or else the file's directory."""
    if config.cluster is not None:
        return config.name
    return Path(os.path.normpath(config.path.absolute())).parent.name
