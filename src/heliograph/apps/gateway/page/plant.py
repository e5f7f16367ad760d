# SPDX-License-Identifier: Apache-2.0
"""What a gateway's page shows, as plain data: times in milliseconds since the epoch."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from functools import cached_property
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from heliograph.apps.gateway.config.alarm_limits import to_finite_float
from heliograph.apps.gateway.config.written_values import format_value
from heliograph.apps.gateway.devices.states import to_text_value
from heliograph.apps.gateway.page.curves import Curves
from heliograph.apps.gateway.page.moving import continued
from heliograph.apps.gateway.page.observed import Observed, latest, place_of
from heliograph.apps.gateway.page.traffic import OLD, Traffic, rows
from heliograph.modboss.faults import ExceptionReplyError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from heliograph import modboss
    from heliograph.apps.gateway.alarms import AlarmWatch
    from heliograph.apps.gateway.component_health import ComponentHealth
    from heliograph.apps.gateway.config.gateway_config import DeviceConfig, GatewayConfig
    from heliograph.apps.gateway.devices.polls import Polls, Status
    from heliograph.apps.gateway.fleet import Fleet
    from heliograph.apps.gateway.page.sending import Sending
    from heliograph.apps.gateway.set_points import SetPoint

_log: Final = logging.getLogger("heliograph.gateway")

_FIRST: Final = 4
"""Values that each device shows in the overview."""
_MANY: Final = 60
"""Devices beyond which the overview draws one curve of each."""
_WATCHED: Final = 10.0
"""Seconds after a browser's question in which other gateways are asked each second."""
_WHOLE: Final = 200
"""Values of one device that another gateway gets, so that a message has room."""
_OPENED: Final = 8
"""Opened devices for which other gateways are asked at a time."""
_AHEAD: Final = 2.0
"""Seconds before a curve's next point in which other gateways are asked for it."""
_AWAITED: Final = 0.5
"""Seconds for which a page that was just opened waits for the other gateways."""
_OF_A_CONVERTER: Final = (10, 11)
"""Exception codes by which a converter says that the device behind it is silent."""
_AT: Final = attrgetter("at")
_COUNTS: Final = frozenset({"counted", "requests", "failed", "p95", "busy"})
_MAIN: Final = (
    "active_power",
    "charge",
    "energy",
    "energy_import",
    "energy_export",
    "state",
    "temperature",
    "voltage",
)
"""What people want to know first of a device whose values have the common names."""


class Plant:
    """Puts together what the parts of a gateway know.

    Args:
        config: Returns what the gateway's file holds now.
    """

    def __init__(
        self,
        config: Callable[[], GatewayConfig],
        fleet: Fleet,
        polls: Polls,
        watch: AlarmWatch,
        troubles: ComponentHealth,
        sending: Sending,
        set_points: Iterable[SetPoint],
    ) -> None:
        self._config = config
        self._fleet = fleet
        self._polls = polls
        self._watch = watch
        self._troubles = troubles
        self._sending = sending
        self._set_points = set_points
        self._began = time.time()
        self._curves = Curves()
        self._curves_began = time.monotonic()
        self._curve_due = 0.0
        self._begun = self._faulty = False
        self._asked = -_WATCHED
        """When a browser asked last, in seconds of the monotonic clock."""
        self._opened: dict[str, float] = {}
        """Devices of other gateways -> when a browser asked for all of them, as `_asked`."""
        self._slow: Mapping[str, Exception] = {}
        self._shown: dict[str, dict[str, Any]] = {}
        """The devices of the latest `state`, by name."""
        self._grouped: tuple[GatewayConfig | None, str] = None, ""
        self._observed = Observed(self._place)
        self._traffic = Traffic()
        self._readers: dict[str, set[str]] = {}
        """Each gateway of the fleet that lives -> the devices that it reads."""
        self._gone: dict[str, tuple[float, set[str]]] = {}
        """Each one that lives no more -> since when, and which devices it read."""

    def start(self) -> None:
        """Keep what is rare from now on: a page may come later, here or at another gateway."""
        self._observed.attach_rare()
        if (peers := self._fleet.peers) is not None:
            peers.read_here = self.read_here
            peers.numbers_here = lambda name: dict([*self._numbers(name).items()][:_WHOLE])
            peers.traffic_here = lambda: rows(self._lists())
            peers.traffic_there = self._traffic.take

    def begin(self) -> None:
        """Keep from now on what the page shows of the last hours, if it does not yet."""
        if not self._begun:
            self._begun = True
            self._curves, self._curves_began = Curves(), time.monotonic()
            self._observed.attach_frequent()

    def end(self) -> None:
        """Keep no more."""
        self._begun = False
        self._observed.detach()

    def look(self) -> None:
        """Take note of the present; to be called about once a second."""
        if self._begun:
            try:
                self._look()
            except Exception:  # noqa: BLE001 - a fault of the page must not end the gateway
                if not self._faulty:
                    self._faulty = True
                    _log.exception("the gateway's page misses some of what it shows")

    def _look(self) -> None:
        now, peers = time.monotonic(), self._fleet.peers
        self._sending.look()
        self._observed.clients()  # which forgets those that have gone
        new = self._fleet.living - self._readers.keys()
        self._look_at_fleet()
        self._slow = self._polls.slow_lines()
        self._opened = {name: at for name, at in self._opened.items() if now - at < _WATCHED}
        # Also while no browser looks: the curves must be whole when the page is opened.
        # A new gateway counts its requests from the first question on.
        for_curves = now > self._curve_due - _AHEAD
        due = new or for_curves or now - self._asked < _WATCHED
        if peers is not None and due and self._config().page is not None:
            peers.look([*self._opened][-_OPENED:], numbers=for_curves)
        if now >= self._curve_due:
            # A device keeps its curves while it changes its gateway.
            devices = self._config().devices
            present: dict[str, dict[str, float]] = {name: {} for name in devices}
            if peers is not None:
                for shown in peers.shown.values():
                    present |= {
                        name: _numbers(each)
                        for name, (each, at) in shown.items()
                        if now - at < OLD and name in devices
                        # A gateway that has stood still describes its readings from before.
                        if self._is_fresh(each.get("age", 0.0), _every(devices[name]))
                    }
            present |= {name: self._numbers(name) for name in self._polls.statuses()}
            self._curves.add(present)
            self._curve_due = max(self._curve_due, now - _AHEAD) + self._curves.step

    # -- What the page asks for -------------------------------------------------------------------

    @cached_property
    def _version(self) -> str:
        from heliograph import __version__  # which reads a file each time

        return __version__

    async def refresh(self) -> None:
        """Ask the other gateways if no browser has looked lately: their words are old then."""
        peers, now = self._fleet.peers, time.monotonic()
        if peers is not None and now - self._asked >= _WATCHED:
            peers.look([])
            for _ in range(10):
                if peers.living <= self._traffic.present().keys():
                    break
                await asyncio.sleep(_AWAITED / 10)

    def state(self) -> dict[str, Any]:
        """Describe the plant, without curves."""
        config = self._config()
        before = self._shown if time.monotonic() - self._asked < _WATCHED else {}
        self._asked = time.monotonic()
        own = {each["name"]: each for each in self.read_here()}
        self._shown = {
            name: continued(before.get(name), own.get(name) or _overview(self._from_peer(device)))
            for name, device in config.devices.items()
        }
        devices = [*self._shown.values()]
        self._look_at_fleet()
        told = {k: v for k, v in self._traffic.present().items() if k in self._fleet.living}
        told[config.name] = self._lists()

        def of_all(part: str) -> list[dict[str, Any]]:
            return [{**row, "gateway": name} for name in sorted(told) for row in told[name][part]]

        return {
            "now": _ms(time.time()),
            "gateway": config.name,
            "version": self._version,
            "since": _ms(self._began),
            "name": config.path.absolute().parent.name if config.cluster is None else config.name,
            "curves": self._about_curves(),
            "devices": devices,
            "lines": self._lines(devices),
            "alarms": self._alarms(),
            "gateways": self._gateways({name: each["gateway"][0] for name, each in told.items()}),
            "clients": of_all("clients"),
            "writes": self._writes(),
            "sending": of_all("sending"),
            "problems": of_all("problems"),
        }

    def read_here(self, whole: Collection[str] = ()) -> list[dict[str, Any]]:
        """Describe the devices that this gateway reads, also for the pages of other gateways.

        Those in `whole` come with all their values, and with their last failed reading.
        """
        self.begin()
        config, found = self._config(), []
        for name, status in self._polls.statuses().items():
            if name not in config.devices:
                continue  # a reload is about to give it up
            values = self._values(config.devices[name], status, None if name in whole else _FIRST)
            found.append({**self._about(config.devices[name], status), "values": values[:_WHOLE]})
            if name in whole:
                found[-1]["tries"] = self._observed.tries(self._place(name))
        return found

    def curves(self) -> dict[str, Any]:
        """Give the curves of the values that the latest `state` has shown."""
        devices = self._shown.values()
        most, found = 1 if len(devices) > _MANY else _FIRST, {}
        for device in devices:
            name, values = device["name"], device["values"]
            shown = values[:most] + [each for each in values[most:] if "alarm" in each]
            curves = {each["name"]: self._curves.of(name, each["name"]) for each in shown}
            found[name] = {key: curve for key, curve in curves.items() if curve is not None}
        return {**self._about_curves(), "curves": found}

    def device(self, name: str) -> dict[str, Any] | None:
        """Describe a device with all its values and their curves; None if there is none."""
        devices = self._config().devices
        if name not in devices:
            return None
        device, status = devices[name], self._polls.statuses().get(name)
        if status is None:
            self._opened[name] = time.monotonic()
            found = self._from_peer(device)
        else:
            found = {**self._about(device, status), "values": self._values(device, status)}
            found["tries"] = self._observed.tries(self._place(name))
        found = continued(self._shown.get(name), found)
        values = [
            each
            if (curve := self._curves.of(name, each["name"])) is None
            else {**each, "curve": curve}
            for each in found["values"]
        ]
        return {"tries": [], **found, "curves": self._about_curves(), "values": values}

    # -- Devices ----------------------------------------------------------------------------------

    def _grouping(self) -> str:
        """Choose the tag that most devices have, by which the page groups them."""
        config = self._config()
        if self._grouped[0] is not config:
            counted = Counter(tag for device in config.devices.values() for tag in device.tags)
            self._grouped = config, max(counted, key=lambda tag: counted[tag], default="")
        return self._grouped[1]

    def _entry(self, device: DeviceConfig) -> dict[str, Any]:
        """Say what the gateway's file does of a device."""
        return {
            "name": device.name,
            "group": device.tags.get(self._grouping(), ""),
            "line": str(device.transport).removeprefix("tcp://"),
            "unit": device.unit,
            "schema": device.place,
            "every": _every(device),
        }

    def _about(self, device: DeviceConfig, status: Status) -> dict[str, Any]:
        place, groups = self._place(device.name), self._polls.groups(device.name)
        quiet = status.state in {"failing", "silent"}
        # The state changes only when all attempts of a reading have failed, many seconds later.
        lasted = max(status.lasted, self._observed.unanswered(place)) if quiet else status.lasted
        found: dict[str, Any] = {
            **self._entry(device),
            "by": self._config().name,
            "state": status.state,
            "since": _ms(time.time() - lasted),
            **self._observed.requests(place),
        }
        if status.failure:
            found["failure"] = status.failure
            codes = [g.failure.code for g in groups if isinstance(g.failure, ExceptionReplyError)]
            if codes and codes[0] not in _OF_A_CONVERTER:
                found["refused"] = codes[0]
        if status.doubts:
            found |= {"doubt": next(iter(status.doubts.values())), "doubted": len(status.doubts)}
        if (problem := self._slow.get(str(device.transport))) is not None:
            found["slow"] = str(problem).removeprefix("too slow: ")
        if quiet:
            found["age"] = round(lasted, 1)
        elif at := max((group.at for group in groups), default=0.0):
            found["age"] = round(max(0.0, time.time() - at), 1)
        return found

    def _place(self, name: str) -> tuple[object, object, object]:
        device = self._polls.device(name)
        return (None, None, None) if device is None else place_of(device.unit.operation)

    def _values(
        self, device: DeviceConfig, status: Status, most: int | None = None
    ) -> list[dict[str, Any]]:
        """List the values of a device, the most important first.

        With `most`, so many come, and beyond them those with an alarm and those that are missing.
        """
        mappings, groups = self._polls.mappings(device.name), self._polls.groups(device.name)
        # A value can be in several groups: the latest reading counts.
        readers = {name: group for group in sorted(groups, key=_AT) for name in group.values}
        # What a device lacks from the beginning is no news: many leave half of their map empty.
        # A value with a limit is news all the same, since its alarm cannot be raised.
        lost = {
            name: each
            for name, each in status.missing.items()
            if each.reported or (name in device.limits and not device.sleeps)
        }
        known = readers.keys() | lost.keys()
        names = _ranked(device, [n for group in groups for n in group.names if n in known])
        raised = {each.mapping for each in self._watch.alarms if each.device == device.name}
        shown = names[:most] + [
            name for name in names[len(names[:most]) :] if name in raised or name in lost
        ]
        found = []
        for name in shown:
            mapping, limits = mappings.get(name), device.limits.get(name)
            reader = readers.get(name)
            value = None if reader is None else reader.values[name]
            made: dict[str, Any] = {
                "name": name,
                "unit": "" if mapping is None else mapping.unit or "",
                "value": None if mapping is None else _plain(mapping, value),
            }
            if most is None and reader is not None and (reader.every or 0) > _every(device):
                made["age"] = round(max(0.0, time.time() - reader.at), 1)
            if limits is not None:
                sides = {"above": limits.above, "below": limits.below}
                made |= {side: limit for side, limit in sides.items() if limit is not None}
            if name in raised:
                made["alarm"] = True
            if name in lost:
                made |= {"missing": lost[name].reason, "since": _ms(lost[name].since)}
            found.append(made)
        return found

    def _numbers(self, name: str) -> dict[str, float]:
        """Give what curves show of a device now."""
        return {
            mapping: found
            for group in sorted(self._polls.groups(name), key=_AT)
            if group.failure is None and self._is_fresh(time.time() - group.at, group.every)
            for mapping, value in group.values.items()
            if (found := to_finite_float(value)) is not None
        }

    def _is_fresh(self, age: float, every: float | None) -> bool:
        """Say whether a reading may be a point of a curve: a late one has not failed yet."""
        return every is None or age < max(every + OLD, self._curves.step)

    def _from_peer(self, device: DeviceConfig) -> dict[str, Any]:
        """Give what the gateway that reads a device has said of it."""
        name, peers = device.name, self._fleet.peers
        reader = self._fleet.poller_of(name)
        known = None if peers is None or reader is None else peers.shown.get(reader, {}).get(name)
        found: dict[str, Any] = {"state": "elsewhere", "values": []}
        if known is not None:
            found, at = known
            late = time.monotonic() - at
            found = {**found, "age": round(found.get("age", 0.0) + late, 1)}
            found.pop("numbers", None)
            if found["state"] in {"failing", "silent"}:  # the other gateway's clock may differ
                found["since"] = _ms(time.time() - found["age"])
            if late >= OLD:  # its gateway hangs: a failure stands, but "it answers" is not known
                state = "elsewhere" if found["state"] == "ok" else found["state"]
                found = {k: v for k, v in found.items() if k not in _COUNTS} | {"state": state}
        return {**found, **self._entry(device), "by": reader}

    @staticmethod
    def _lines(devices: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
        """Add up the requests of all devices behind each address."""
        found: dict[str, dict[str, Any]] = {}
        units = set()
        for each in devices:
            if not each.keys() >= _COUNTS:
                continue
            new = {"address": each["line"], "devices": 0, "requests": 0, "failed": 0, "busy": 0.0}
            line = found.setdefault(each["line"], {**new, "p95": None, "counted": each["counted"]})
            line["devices"] += 1
            # Two entries of a file can name one unit. Each has the counts of both.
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

    # -- The rest ---------------------------------------------------------------------------------

    def _about_curves(self) -> dict[str, Any]:
        # The browser cuts off what is from before `since`, so it must move when the clock is set.
        since = time.time() - (time.monotonic() - self._curves_began)
        return {"every": round(1000 * self._curves.step), "since": _ms(since)}

    def _alarms(self) -> list[dict[str, Any]]:
        devices, found = self._config().devices, []
        for each in self._watch.alarms:
            if each.device not in devices:
                continue
            mapping = devices[each.device].schema.mappings.get(each.mapping)
            made = {
                "device": each.device,
                "value": each.mapping,
                "side": each.side,
                "limit": each.limit,
                "now": each.value,
                "unit": "" if mapping is None else mapping.unit or "",
                "since": _ms(each.since),
            }
            found.append(made)
        return found

    def _lists(self) -> dict[str, list[dict[str, Any]]]:
        """Describe what passes through this gateway, and what of it does not work."""
        clients = self._clients()
        return {
            "gateway": [{"since": _ms(self._began), "clients": len(clients)}],
            "sending": self._sending.state(),
            "clients": clients,
            "writes": [*self._observed.writes],
            "problems": self._problems(),
        }

    def _gateways(self, told: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
        """List the gateways. One that is not in `told` hangs, or is of release 0.1.0."""
        own = self._config().name
        living = [
            {
                "name": name,
                "state": "here" if name == own else "running" if name in told else "mute",
                "devices": len(devices),
                **{key: told[name][key] for key in ("since", "clients") if name in told},
            }
            for name, devices in self._readers.items()
        ]
        gone = [
            {"name": name, "state": "gone", "devices": 0, "since": _ms(at), "took": sorted(devices)}
            for name, (at, devices) in self._gone.items()
        ]
        return sorted([*living, *gone], key=lambda each: str(each["name"]))

    def _look_at_fleet(self) -> None:
        """Take note of which gateway reads what, and of those that have gone."""
        before, living = self._readers, self._fleet.living
        self._readers = {name: set() for name in living}
        for name in self._config().devices:
            if (reader := self._fleet.poller_of(name)) in self._readers:
                self._readers[reader].add(name)
        for name in before.keys() - living:
            self._gone[name] = time.time(), before[name]
        # One that was stopped for good leaves the cluster, and is no trouble.
        members = self._fleet.members
        self._gone = {k: v for k, v in self._gone.items() if k in members and k not in living}

    def _problems(self) -> list[dict[str, Any]]:
        """List what does not work, and is not among the lines, the gateways or the broker."""
        mqtt = self._config().mqtt
        broker = None if mqtt is None else f"{mqtt.host}:{mqtt.port}"
        return self._observed.file_problems + [
            each
            for each in self._troubles.state()
            if each["part"] != "line"
            and (each["part"] != "mqtt" or each["about"] != broker)
            and (each["part"] != "peer" or each["about"].partition(" ")[0] not in self._gone)
        ]

    def _writes(self) -> list[dict[str, Any]]:
        """List what was written, with the lease of the latest value where there is one."""
        leases = {
            (each.device, each.mapping): each
            for each in self._set_points
            if each.until > time.time() and not each.reverted
        }
        own = [{**each, "gateway": self._config().name} for each in self._observed.writes]
        found = []
        for each in latest([*own, *self._traffic.writes]):
            lease = None if "refused" in each else leases.pop((each["device"], each["value"]), None)
            more = (
                {}
                if lease is None
                else {"until": _ms(lease.until), "safe": format_value(lease.safe)}
            )
            found.append({**each, **more})
        return found

    def _clients(self) -> list[dict[str, Any]]:
        devices, found = self._config().devices, []
        for client, name, counts in self._observed.clients():
            serves = devices[name].serve if name in devices else ()
            made = {
                "client": client,
                "device": name,
                "listens": " or ".join(each.listen for each in serves),
                "as": (serves[0].meter if len(serves) == 1 else None) or "",
                "requests": counts["requests"],
                "refused": counts["failed"],
                "memory": round(counts["remembered"] / counts["requests"], 3),
            }
            found.append(made)
        return sorted(found, key=lambda each: -each["requests"])


def _ms(seconds: float) -> int:
    return round(1000 * seconds)


def _every(device: DeviceConfig) -> float:
    return min(group.every for group in device.groups)


def _ranked(device: DeviceConfig, names: Sequence[str]) -> list[str]:
    """Put values with a limit first, and then those that tell most of a device with a profile."""
    written_here = device.content or ":" in device.place  # its author has chosen the order

    def rank(name: str) -> tuple[bool, int]:
        known = not written_here and name in _MAIN
        return name not in device.limits, _MAIN.index(name) if known else len(_MAIN)

    return sorted(dict.fromkeys(names), key=rank)


def _plain(mapping: modboss.Mapping, value: Any) -> float | bool | str | None:
    """Give a value as JSON has it: a number, a truth, or what it says in words."""
    if value is None or isinstance(value, bool):
        return value
    said = to_text_value(mapping, value)
    if said is not None:
        return said.text
    found = to_finite_float(value)
    if found is not None:
        return float(f"{found:.9g}")
    return None if isinstance(value, float) else str(value)


def _overview(device: dict[str, Any]) -> dict[str, Any]:
    """Leave out the values that a device has only because a browser has opened it."""
    first, others = device["values"][:_FIRST], device["values"][_FIRST:]
    return {**device, "values": first + [v for v in others if "alarm" in v or "missing" in v]}


def _numbers(device: Mapping[str, Any]) -> dict[str, float]:
    """Give the numbers of a device as another gateway describes it."""
    if device["state"] != "ok":
        return {}
    given = device.get("numbers") or {each["name"]: each["value"] for each in device["values"]}
    return {
        name: found
        for name, value in given.items()
        if (found := to_finite_float(value)) is not None
    }
