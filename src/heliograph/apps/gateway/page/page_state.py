# SPDX-License-Identifier: Apache-2.0
"""Build the JSON state that the gateway's page displays. Times are milliseconds since the epoch."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from functools import cached_property
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from heliograph.apps.gateway.config.alarm_limits import to_finite_float
from heliograph.apps.gateway.config.written_values import format_value
from heliograph.apps.gateway.devices.states import to_text_value
from heliograph.apps.gateway.page.event_stats import EventStats, address_of, latest_writes
from heliograph.apps.gateway.page.failover import carry_over_state
from heliograph.apps.gateway.page.traffic import STALE_AFTER_S, Traffic, rows
from heliograph.apps.gateway.page.value_history import ValueHistory
from heliograph.apps.gateway.page.value_layout import ValueLayout
from heliograph.modboss.errors import WrongCountError
from heliograph.modboss.faults import CorruptReplyError, DesyncError, ExceptionReplyError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from heliograph import modboss
    from heliograph.apps.gateway.alarms import AlarmWatch
    from heliograph.apps.gateway.component_health import ComponentHealth
    from heliograph.apps.gateway.config.gateway_config import DeviceConfig, GatewayConfig
    from heliograph.apps.gateway.devices.polls import Polls, Status
    from heliograph.apps.gateway.fleet import Fleet
    from heliograph.apps.gateway.page.export_status import ExportStatusReporter
    from heliograph.apps.gateway.set_points import SetPoint

_log: Final = logging.getLogger("heliograph.gateway")

_OVERVIEW_VALUES: Final = 4
"""The number of values per device in the overview."""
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
_GATEWAY_EXCEPTION_CODES: Final = (10, 11)
"""The Modbus exception codes with which a converter reports an unreachable device behind it."""
_BY_TIME: Final = attrgetter("at")
_REQUEST_STAT_KEYS: Final = frozenset({"counted", "requests", "failed", "p95", "busy"})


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
        self._fleet = fleet
        self._polls = polls
        self._alarm_watch = watch
        self._health = health
        self._export_status = export_status
        self._set_points = set_points
        self._started = time.time()
        self._curves = ValueHistory()
        self._curves_started = time.monotonic()
        self._curve_due = 0.0
        self._collecting = self._error_logged = False
        self._last_request_at = -_ACTIVE_WINDOW_S
        """The monotonic time of the latest request from a browser."""
        self._details_requested_at: dict[str, float] = {}
        """The monotonic time at which a browser last requested each remote device's details."""
        self._slow_lines: Mapping[str, Exception] = {}
        self._latest_devices: dict[str, dict[str, Any]] = {}
        """The devices of the latest `state`, by name."""
        self._grouping_cache: tuple[GatewayConfig | None, str] = None, ""
        self._layouts: WeakKeyDictionary[type[modboss.Schema], ValueLayout] = WeakKeyDictionary()
        self._event_stats = EventStats(self._place)
        self._traffic = Traffic()
        self._devices_by_gateway: dict[str, set[str]] = {}
        """The devices that each live gateway in the fleet polls."""
        self._down_gateways: dict[str, tuple[float, set[str]]] = {}
        """For each gateway that is down: since when, and which devices it used to poll."""

    def start(self) -> None:
        """Start recording infrequent events, in case any gateway serves a page later."""
        self._event_stats.attach_rare()
        if (peers := self._fleet.peers) is not None:
            peers.describe_local_devices = self.describe_local_devices
            peers.local_numbers = lambda name: dict(
                [*self._numbers(name).items()][:_MAX_PEER_VALUES]
            )
            peers.local_traffic = lambda: rows(self._lists())
            peers.on_remote_traffic = self._traffic.take

    def begin(self) -> None:
        """Start collecting chart history and request statistics, unless already started."""
        if not self._collecting:
            self._collecting = True
            self._curves, self._curves_started = ValueHistory(), time.monotonic()
            self._event_stats.attach_frequent()

    def end(self) -> None:
        """Stop collecting."""
        self._collecting = False
        self._event_stats.detach()

    def poll_state(self) -> None:
        """Sample the current state. Call this about once per second."""
        if self._collecting:
            try:
                self._sample()
            except Exception:  # noqa: BLE001 - a bug in the page must not crash the gateway
                if not self._error_logged:
                    self._error_logged = True
                    _log.exception("cannot update the gateway's page, so it may be incomplete")

    def _sample(self) -> None:
        now, peers = time.monotonic(), self._fleet.peers
        self._export_status.poll_state()
        self._event_stats.clients()  # evicts idle clients
        new = self._fleet.living - self._devices_by_gateway.keys()
        self._update_fleet()
        self._slow_lines = self._polls.slow_lines()
        self._details_requested_at = {
            name: at
            for name, at in self._details_requested_at.items()
            if now - at < _ACTIVE_WINDOW_S
        }
        # Poll for chart samples even without a browser, so that charts are complete when one opens.
        # Also poll a new gateway immediately, because it only counts requests once it was polled.
        for_curves = now > self._curve_due - _SAMPLE_LEAD_S
        due = new or for_curves or now - self._last_request_at < _ACTIVE_WINDOW_S
        if peers is not None and due and self._config().page is not None:
            peers.request_page_data(
                [*self._details_requested_at][-_MAX_OPEN_DEVICES:], numbers=for_curves
            )
        if now >= self._curve_due:
            # A device keeps its history when it moves to another gateway.
            devices = self._config().devices
            present: dict[str, dict[str, float]] = {name: {} for name in devices}
            if peers is not None:
                for descriptions in peers.remote_devices.values():
                    present |= {
                        name: _numbers(each)
                        for name, (each, at) in descriptions.items()
                        if now - at < STALE_AFTER_S and name in devices
                        # A gateway that was suspended reports outdated readings.
                        if self._is_fresh(each.get("age", 0.0), _poll_interval(devices[name]))
                    }
            present |= {name: self._numbers(name) for name in self._polls.statuses()}
            self._curves.add(present)
            self._curve_due = max(self._curve_due, now - _SAMPLE_LEAD_S) + self._curves.step

    # -- Endpoints --------------------------------------------------------------------------------

    @cached_property
    def _version(self) -> str:
        from heliograph import __version__  # cached because each access reads a file

        return __version__

    async def refresh(self) -> None:
        """Poll the other gateways if their reports are stale because no browser was active."""
        peers, now = self._fleet.peers, time.monotonic()
        if peers is not None and now - self._last_request_at >= _ACTIVE_WINDOW_S:
            peers.request_page_data([])
            for _ in range(10):
                if peers.living <= self._traffic.present().keys():
                    break
                await asyncio.sleep(_REFRESH_TIMEOUT_S / 10)

    def state(self) -> dict[str, Any]:
        """Return the state of the whole fleet, without chart data."""
        config = self._config()
        before = (
            self._latest_devices
            if time.monotonic() - self._last_request_at < _ACTIVE_WINDOW_S
            else {}
        )
        self._last_request_at = time.monotonic()
        local_devices = {each["name"]: each for each in self.describe_local_devices()}
        self._latest_devices = {
            name: carry_over_state(
                before.get(name), local_devices.get(name) or _overview(self._from_peer(device))
            )
            for name, device in config.devices.items()
        }
        devices = [*self._latest_devices.values()]
        self._update_fleet()
        reports = {k: v for k, v in self._traffic.present().items() if k in self._fleet.living}
        reports[config.name] = self._lists()

        def collect_rows(part: str) -> list[dict[str, Any]]:
            return [
                {**row, "gateway": name} for name in sorted(reports) for row in reports[name][part]
            ]

        return {
            "now": _to_ms(time.time()),
            "gateway": config.name,
            "version": self._version,
            "since": _to_ms(self._started),
            "name": config.path.absolute().parent.name if config.cluster is None else config.name,
            "curves": self._curve_timing(),
            "devices": devices,
            "lines": self._lines(devices),
            "alarms": self._alarms(),
            "gateways": self._gateways(
                {name: each["gateway"][0] for name, each in reports.items()}
            ),
            "clients": collect_rows("clients"),
            "writes": self._writes(),
            "sending": collect_rows("sending"),
            "problems": collect_rows("problems"),
        }

    def describe_local_devices(self, detailed: Collection[str] = ()) -> list[dict[str, Any]]:
        """Describe the devices that this gateway polls, for its own page and those of its peers.

        Devices named in `detailed` include all values and the details of their last failed poll.
        """
        self.begin()
        config, found = self._config(), []
        for name, status in self._polls.statuses().items():
            if name not in config.devices:
                continue  # a reload is about to remove the device
            values = self._values(
                config.devices[name], status, None if name in detailed else _OVERVIEW_VALUES
            )
            found.append(
                {
                    **self._describe(config.devices[name], status),
                    "values": values[:_MAX_PEER_VALUES],
                }
            )
            if name in detailed:
                found[-1]["tries"] = self._event_stats.recent_attempts(self._place(name))
        return found

    def curves(self) -> dict[str, Any]:
        """Return the chart data for the values in the latest `state`."""
        devices = self._latest_devices.values()
        max_values, found = 1 if len(devices) > _MAX_TILED_DEVICES else _OVERVIEW_VALUES, {}
        for device in devices:
            name, values = device["name"], device["values"]
            visible = values[:max_values] + [
                each for each in values[max_values:] if "alarm" in each
            ]
            curves = {each["name"]: self._curves.of(name, each["name"]) for each in visible}
            found[name] = {key: curve for key, curve in curves.items() if curve is not None}
        return {**self._curve_timing(), "curves": found}

    def device(self, name: str) -> dict[str, Any] | None:
        """Return a device with all its values and chart data, or None if it isn't configured."""
        devices = self._config().devices
        if name not in devices:
            return None
        device, status = devices[name], self._polls.statuses().get(name)
        if status is None:
            self._details_requested_at[name] = time.monotonic()
            found = self._from_peer(device)
        else:
            found = {**self._describe(device, status), "values": self._values(device, status)}
            found["tries"] = self._event_stats.recent_attempts(self._place(name))
        found = carry_over_state(self._latest_devices.get(name), found)
        values = [
            each
            if (curve := self._curves.of(name, each["name"])) is None
            else {**each, "curve": curve}
            for each in found["values"]
        ]
        return {"tries": [], **found, "curves": self._curve_timing(), "values": values}

    # -- Devices ----------------------------------------------------------------------------------

    def _grouping(self) -> str:
        """Return the tag by which the page groups devices: the one that most devices have."""
        config = self._config()
        if self._grouping_cache[0] is not config:
            counted = Counter(tag for device in config.devices.values() for tag in device.tags)
            self._grouping_cache = config, max(counted, key=lambda tag: counted[tag], default="")
        return self._grouping_cache[1]

    def _entry(self, device: DeviceConfig) -> dict[str, Any]:
        """Return the configured attributes of a device."""
        return {
            "name": device.name,
            "group": device.tags.get(self._grouping(), ""),
            "line": str(device.transport).removeprefix("tcp://"),
            "unit": device.unit,
            "schema": device.place,
            "every": _poll_interval(device),
        }

    def _describe(self, device: DeviceConfig, status: Status) -> dict[str, Any]:
        place, groups = self._place(device.name), self._polls.groups(device.name)
        quiet = status.state in {"failing", "silent"}
        # The state only changes after all retries have failed, many seconds after the outage began.
        duration_s = (
            max(status.duration_s, self._event_stats.unanswered(place))
            if quiet
            else status.duration_s
        )
        found: dict[str, Any] = {
            **self._entry(device),
            "by": self._config().name,
            "state": status.state,
            "since": _to_ms(time.time() - duration_s),
            **self._event_stats.requests(place),
        }
        if status.failure:
            found["failure"] = status.failure
            codes = [g.failure.code for g in groups if isinstance(g.failure, ExceptionReplyError)]
            if codes and codes[0] not in _GATEWAY_EXCEPTION_CODES:
                found["refused"] = codes[0]
            elif any(
                isinstance(group.failure, WrongCountError | CorruptReplyError | DesyncError)
                for group in groups
            ):
                found["refused"] = "invalid"  # the device responds, but with no exception code
        if status.doubts_since is not None:
            found["doubted_since"] = _to_ms(status.doubts_since)
            found |= {"doubt": next(iter(status.doubts.values())), "doubted": len(status.doubts)}
        if (problem := self._slow_lines.get(str(device.transport))) is not None:
            found["slow"] = str(problem).removeprefix("too slow: ")
        if quiet:
            found["age"] = round(duration_s, 1)
        elif at := max((group.at for group in groups), default=0.0):
            found["age"] = round(max(0.0, time.time() - at), 1)
        return found

    def _place(self, name: str) -> tuple[object, object, object]:
        device = self._polls.device(name)
        return (None, None, None) if device is None else address_of(device.unit.operation)

    def _layout(self, device: DeviceConfig) -> ValueLayout:
        # Prefer the polled device's schema, because a SunSpec device's changes once it is read.
        polled = self._polls.device(device.name)
        schema = device.schema if polled is None else polled.schema
        if schema not in self._layouts:
            self._layouts[schema] = ValueLayout(schema)
        return self._layouts[schema]

    def _values(
        self, device: DeviceConfig, status: Status, max_values: int | None = None
    ) -> list[dict[str, Any]]:
        """Return a device's values, most important first.

        If `max_values` is given, return only that many, plus any that are in alarm or missing.
        """
        mappings, groups = self._polls.mappings(device.name), self._polls.groups(device.name)
        # If a value is in several groups, the latest reading wins.
        readers = {name: group for group in sorted(groups, key=_BY_TIME) for name in group.values}
        # Values that were never available aren't reported, because many devices implement only part
        # of their register map. Values with a limit are, because their alarm can't be raised.
        lost = {
            name: each
            for name, each in status.missing.items()
            if each.reported or (name in device.limits and not device.sleeps)
        }
        known = readers.keys() | lost.keys()
        layout = self._layout(device)
        names = layout.order(
            (n for each in groups for n in each.names if n in known), device.limits
        )
        raised = {each.mapping for each in self._alarm_watch.alarms if each.device == device.name}
        visible = names[:max_values] + [
            name for name in names[len(names[:max_values]) :] if name in raised or name in lost
        ]
        found = []
        for name in visible:
            mapping, limits = mappings.get(name), device.limits.get(name)
            reader = readers.get(name)
            value = None if reader is None else reader.values[name]
            entry: dict[str, Any] = {
                "name": name,
                "unit": "" if mapping is None else mapping.unit or "",
                "value": None if mapping is None else _to_json(mapping, value),
                **layout.attributes(name),
            }
            if (
                max_values is None
                and reader is not None
                and (reader.every or 0) > _poll_interval(device)
            ):
                entry["age"] = round(max(0.0, time.time() - reader.at), 1)
            if limits is not None:
                sides = {"above": limits.above, "below": limits.below}
                entry |= {side: limit for side, limit in sides.items() if limit is not None}
            if name in raised:
                entry["alarm"] = True
            if name in status.doubts:
                entry["implausible"] = True
            if name in lost:
                entry |= {"missing": lost[name].reason, "since": _to_ms(lost[name].since)}
            found.append(entry)
        return found

    def _numbers(self, name: str) -> dict[str, float]:
        """Return a device's current numeric values, for sampling."""
        return {
            mapping: found
            for group in sorted(self._polls.groups(name), key=_BY_TIME)
            if group.failure is None and self._is_fresh(time.time() - group.at, group.every)
            for mapping, value in group.values.items()
            if (found := to_finite_float(value)) is not None
        }

    def _is_fresh(self, age: float, every: float | None) -> bool:
        """Return whether a reading is recent enough to sample. An overdue poll may not fail yet."""
        return every is None or age < max(every + STALE_AFTER_S, self._curves.step)

    def _from_peer(self, device: DeviceConfig) -> dict[str, Any]:
        """Return a device's state as reported by the gateway that polls it."""
        name, peers = device.name, self._fleet.peers
        reader = self._fleet.poller_of(name)
        known = (
            None
            if peers is None or reader is None
            else peers.remote_devices.get(reader, {}).get(name)
        )
        found: dict[str, Any] = {"state": "elsewhere", "values": []}
        if known is not None:
            found, at = known
            late = time.monotonic() - at
            found = {**found, "age": round(found.get("age", 0.0) + late, 1)}
            found.pop("numbers", None)
            if found["state"] in {"failing", "silent"}:  # the other gateway's clock may differ
                found["since"] = _to_ms(time.time() - found["age"])
            if (
                late >= STALE_AFTER_S
            ):  # the report is stale: keep a failure, but don't claim success
                state = "elsewhere" if found["state"] == "ok" else found["state"]
                found = {k: v for k, v in found.items() if k not in _REQUEST_STAT_KEYS} | {
                    "state": state
                }
        return {**found, **self._entry(device), "by": reader}

    @staticmethod
    def _lines(devices: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
        """Aggregate the request statistics of the devices on each line."""
        found: dict[str, dict[str, Any]] = {}
        units = set()
        for each in devices:
            if not each.keys() >= _REQUEST_STAT_KEYS:
                continue
            new = {"address": each["line"], "devices": 0, "requests": 0, "failed": 0, "busy": 0.0}
            line = found.setdefault(each["line"], {**new, "p95": None, "counted": each["counted"]})
            line["devices"] += 1
            # Two configured devices can refer to the same unit, and then share their statistics.
            if (unit := (each["by"], each["line"], each["unit"])) in units:
                continue
            units.add(unit)
            line["counted"] = min(line["counted"], each["counted"])
            line["requests"] += each["requests"]
            line["failed"] += each["failed"]
            line["busy"] = round(min(1.0, line["busy"] + each["busy"]), 3)
            line["p95"] = max(line["p95"] or 0.0, each["p95"] or 0.0) or None
            if "slow" in each:
                line["problem"] = each["slow"]
        return [*found.values()]

    # -- Alarms, gateways, writes and clients -----------------------------------------------------

    def _curve_timing(self) -> dict[str, Any]:
        # The browser drops points before `since`, so it must follow changes to the system clock.
        since = time.time() - (time.monotonic() - self._curves_started)
        return {"every": round(1000 * self._curves.step), "since": _to_ms(since)}

    def _alarms(self) -> list[dict[str, Any]]:
        devices, found = self._config().devices, []
        for each in self._alarm_watch.alarms:
            if each.device not in devices:
                continue
            mapping = devices[each.device].schema.mappings.get(each.mapping)
            entry = {
                "device": each.device,
                "value": each.mapping,
                "side": each.side,
                "limit": each.limit,
                "now": each.value,
                "unit": "" if mapping is None else mapping.unit or "",
                "since": _to_ms(each.since),
            }
            found.append(entry)
        return found

    def _lists(self) -> dict[str, list[dict[str, Any]]]:
        """Return this gateway's export status, clients, writes and problems."""
        clients = self._clients()
        return {
            "gateway": [{"since": _to_ms(self._started), "clients": len(clients)}],
            "sending": self._export_status.state(),
            "clients": clients,
            "writes": [*self._event_stats.writes],
            "problems": self._problems(),
        }

    def _gateways(self, reports: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
        """List the gateways. One that is missing from `reports` is unresponsive or runs 0.1.0."""
        own_name = self._config().name
        living = [
            {
                "name": name,
                "state": "here" if name == own_name else "running" if name in reports else "mute",
                "devices": len(devices),
                **{key: reports[name][key] for key in ("since", "clients") if name in reports},
            }
            for name, devices in self._devices_by_gateway.items()
        ]
        gone = [
            {
                "name": name,
                "state": "gone",
                "devices": 0,
                "since": _to_ms(at),
                "took": sorted(devices),
            }
            for name, (at, devices) in self._down_gateways.items()
        ]
        return sorted([*living, *gone], key=lambda each: str(each["name"]))

    def _update_fleet(self) -> None:
        """Record which gateway polls which devices, and which gateways have gone down."""
        before, living = self._devices_by_gateway, self._fleet.living
        self._devices_by_gateway = {name: set() for name in living}
        for name in self._config().devices:
            if (reader := self._fleet.poller_of(name)) in self._devices_by_gateway:
                self._devices_by_gateway[reader].add(name)
        for name in before.keys() - living:
            self._down_gateways[name] = time.time(), before[name]
        # A gateway that was shut down deliberately leaves the cluster, so it isn't listed as down.
        members = self._fleet.members
        self._down_gateways = {
            k: v for k, v in self._down_gateways.items() if k in members and k not in living
        }

    def _problems(self) -> list[dict[str, Any]]:
        """List the problems that aren't already shown for a line, a gateway or the broker."""
        mqtt = self._config().mqtt
        broker = None if mqtt is None else f"{mqtt.host}:{mqtt.port}"
        return self._event_stats.file_problems + [
            each
            for each in self._health.state()
            if each["part"] != "line"
            and (each["part"] != "mqtt" or each["about"] != broker)
            and (
                each["part"] != "peer" or each["about"].partition(" ")[0] not in self._down_gateways
            )
        ]

    def _writes(self) -> list[dict[str, Any]]:
        """Return the write log. The latest write of a value includes its active lease, if any."""
        leases = {
            (each.device, each.mapping): each
            for each in self._set_points
            if each.until > time.time() and not each.reverted
        }
        local_writes = [
            {**each, "gateway": self._config().name} for each in self._event_stats.writes
        ]
        found = []
        for each in latest_writes([*local_writes, *self._traffic.writes]):
            lease = None if "refused" in each else leases.pop((each["device"], each["value"]), None)
            more = (
                {}
                if lease is None
                else {"until": _to_ms(lease.until), "safe": format_value(lease.safe)}
            )
            found.append({**each, **more})
        return found

    def _clients(self) -> list[dict[str, Any]]:
        devices, found = self._config().devices, []
        for client, name, counts in self._event_stats.clients():
            serves = devices[name].serve if name in devices else ()
            entry = {
                "client": client,
                "device": name,
                "listens": " or ".join(each.listen for each in serves),
                "as": (serves[0].meter if len(serves) == 1 else None) or "",
                "requests": counts["requests"],
                "refused": counts["failed"],
                "memory": round(counts["remembered"] / counts["requests"], 3),
            }
            found.append(entry)
        return sorted(found, key=lambda each: -each["requests"])


def _to_ms(seconds: float) -> int:
    return round(1000 * seconds)


def _poll_interval(device: DeviceConfig) -> float:
    return min(group.every for group in device.groups)


def _to_json(mapping: modboss.Mapping, value: Any) -> float | bool | str | None:
    """Convert a value for JSON: a number, a boolean or a label."""
    if value is None or isinstance(value, bool):
        return value
    label = to_text_value(mapping, value)
    if label is not None:
        return label.text
    found = to_finite_float(value)
    if found is not None:
        return float(f"{found:.9g}")
    return None if isinstance(value, float) else str(value)


def _overview(device: dict[str, Any]) -> dict[str, Any]:
    """Omit the values that a peer only sent because a browser opened the device's details."""
    first, others = device["values"][:_OVERVIEW_VALUES], device["values"][_OVERVIEW_VALUES:]
    return {**device, "values": first + [v for v in others if "alarm" in v or "missing" in v]}


def _numbers(device: Mapping[str, Any]) -> dict[str, float]:
    """Extract the numeric values from another gateway's description of a device."""
    if device["state"] != "ok":
        return {}
    numbers = device.get("numbers") or {each["name"]: each["value"] for each in device["values"]}
    return {
        name: found
        for name, value in numbers.items()
        if (found := to_finite_float(value)) is not None
    }
