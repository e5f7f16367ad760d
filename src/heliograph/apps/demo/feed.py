# SPDX-License-Identifier: Apache-2.0
"""The demo's state as a change feed, kept for compatibility with clients of release 0.1.0.

An item is identified by its topic and key, and replaces any earlier item with the same identity.
When a topic exceeds its capacity, its oldest item is evicted. Every change has a sequence number.
A client sends the last number that it has seen and receives the current version of each item that
has changed since, so the server needs no per-client buffer.
"""

from __future__ import annotations

import json
import secrets
from collections import OrderedDict, deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from heliograph.apps.collect.model import NumberPoint, Point
from heliograph.apps.collect.traces import FlushDelays, Traces
from heliograph.apps.demo.checks import Check, checks
from heliograph.apps.demo.demo import Demo
from heliograph.apps.demo.scene import Scene
from heliograph.apps.page import panel_data
from heliograph.otel.settings.variable_parsing import without_password
from heliograph.plain import Plain
from heliograph.web.panels.display_data import finite, series_key

if TYPE_CHECKING:
    from heliograph.apps.collect import Batch, Log, Metric


@dataclass(frozen=True, slots=True)
class Item:
    """A feed item. `data` is its content as single-line JSON."""

    number: int
    topic: str
    key: str
    data: str

    def text(self) -> str:
        """Return the item as a JSON array of topic, key and data."""
        return f"[{json.dumps(self.topic)},{json.dumps(self.key)},{self.data}]"


class Feed:
    """Items by topic and key, in the order of their last change.

    Args:
        capacities: The maximum number of items in each topic.

    Attributes:
        run: A random ID that distinguishes this feed from an earlier one at the same address.
        capacities: The maximum number of items in each topic.
        number: The sequence number of the latest change, or 0 if there has been none.
    """

    run: str
    capacities: Mapping[str, int]
    number: int

    def __init__(self, capacities: Mapping[str, int]) -> None:
        self.run = secrets.token_hex(4)
        self.capacities = dict(capacities)
        self.number = 0
        self._items: OrderedDict[tuple[str, str], Item] = OrderedDict()
        self._topics: dict[str, OrderedDict[str, None]] = {
            topic: OrderedDict() for topic in capacities
        }

    def put(self, topic: str, key: str, data: Plain) -> None:
        """Add or replace an item. Putting identical content doesn't count as a change.

        Raises:
            KeyError: There is no such topic.
        """
        keys = self._topics[topic]
        text = json.dumps(data, allow_nan=False, separators=(",", ":"))
        before = self._items.get((topic, key))
        if before is not None and before.data == text:
            return
        self.number += 1
        self._items[topic, key] = Item(self.number, topic, key, text)
        self._items.move_to_end((topic, key))
        keys[key] = None
        keys.move_to_end(key)
        if len(keys) > self.capacities[topic]:
            oldest, _ = keys.popitem(last=False)
            del self._items[topic, oldest]

    def since(self, number: int, most: int) -> list[Item]:
        """Return the items that changed after a sequence number, oldest first.

        Args:
            number: The sequence number, or 0 for all items.
            most: A soft limit on the characters of data. The item that reaches it is the last one.
        """
        changed: list[Item] = []
        for item in reversed(self._items.values()):
            if item.number <= number:
                break
            changed.append(item)
        changed.reverse()
        remaining = most
        for count, item in enumerate(changed):
            remaining -= len(item.data)
            if remaining <= 0:
                return changed[: count + 1]
        return changed


CAPACITIES: Final[Mapping[str, int]] = {
    "head": 1,
    "story": 100,
    "member": 64,
    "link": 512,
    "device": 256,
    "checks": 1,
    "counts": 1,
    "log": 500,
    "trace": 80,
    "failed": 40,
    "series": 1000,
}
"""The maximum number of items in each topic."""

_MAX_HISTORY_POINTS: Final = 32
_MAX_PENDING_SPANS: Final = 4000
_MAX_VALUES_PER_DEVICE: Final = 32
_UP: Final = "partisan.membership.peer.up"
_DOWN: Final = "partisan.membership.peer.down"
_ALIVE: Final = frozenset({"starting", "running", "returning"})


class PageViewer:
    """Converts the demo's state and telemetry into feed items.

    Args:
        moments: The timeouts for assembling a trace from its spans.

    Attributes:
        feed: The feed that receives the items.
    """

    feed: Feed

    def __init__(self, moments: FlushDelays | None = None) -> None:
        self.feed = Feed(CAPACITIES)
        self._traces = Traces(moments or FlushDelays(quiet=0.5), _MAX_PENDING_SPANS)
        self._histories: OrderedDict[str, deque[Plain]] = OrderedDict()
        self._links: OrderedDict[tuple[str, str], bool] = OrderedDict()
        self._limits: dict[tuple[str, str], float] = {}
        self._logs = 0
        self._steps = 0

    # -- Telemetry --------------------------------------------------------------------------------

    def take(self, batch: Batch, now: float) -> None:
        """Handle a batch of telemetry. `now` is in seconds, on the same clock as for `due`."""
        for span in batch.spans:
            self._traces.add(span, now)
        for metric in batch.metrics:
            for point in metric.points:
                self._point(metric, point)
        for log in batch.logs:
            self._logs += 1
            self.feed.put("log", str(self._logs), panel_data.log(log))
            self._peer(log)

    def due(self, now: float) -> None:
        """Publish the traces that appear to be complete."""
        for trace in self._traces.due(now):
            data = panel_data.trace(trace)
            # Traces with errors or retries have their own topic, so that the many successful
            # traces don't evict them.
            topic = "failed" if data["errors"] or data["retries"] else "trace"
            self.feed.put(topic, trace.trace_id, data)

    def _point(self, metric: Metric, point: Point) -> None:
        data = panel_data.metric(metric, point)
        key = series_key(data)
        history = self._histories.setdefault(key, deque(maxlen=_MAX_HISTORY_POINTS))
        self._histories.move_to_end(key)
        history.append(data["value"] if isinstance(point, NumberPoint) else data.get("p95"))
        while len(self._histories) > CAPACITIES["series"]:
            self._histories.popitem(last=False)
        self.feed.put("series", key, {**data, "history": list(history)})

    def _peer(self, log: Log) -> None:
        """Track the connections that members report between each other."""
        if log.event_name in {_UP, _DOWN}:
            ends = [log.attributes.get(f"partisan.{end}.name") for end in ("node", "peer")]
            node, peer = (str(name)[:80] for name in ends)
            self._links[node, peer] = log.event_name == _UP
            self._links.move_to_end((node, peer))
            while len(self._links) > CAPACITIES["link"]:
                self._links.popitem(last=False)

    # -- Demo state -------------------------------------------------------------------------------

    def say(self, text: str, at: float) -> None:
        """Publish the description of a step that began `at` seconds after the start."""
        self._steps += 1
        self.feed.put("story", str(self._steps), {"at": round(at, 1), "text": text[:400]})

    def show(self, demo: Demo, *, kept: bool | None = None) -> None:
        """Publish the current state of the demo.

        Args:
            demo: The demo.
            kept: Whether all checks passed, or None while the demo is running.
        """
        scene = demo.scene
        self._head(demo, kept)
        self._members(scene)
        self._devices(scene)
        self.feed.put("checks", "", [_check(check) for check in checks(scene)])

    def _head(self, demo: Demo, passed: bool | None) -> None:
        counts = demo.scene.counts
        data: dict[str, Plain] = {
            "stage": demo.stage[:400],
            "elapsed": round(demo.elapsed, 1),
            "seconds": demo.seconds,
            "endpoint": without_password(demo.endpoint)[:200],
            "looking": demo.scene.receives_telemetry,
            "spans": counts["spans"],
            "points": counts["metrics"],
            "logs": counts["logs"],
            "ended": passed is not None,
            "kept": passed,
        }
        self.feed.put("head", "", data)

    def _members(self, scene: Scene) -> None:
        for position, gateway in enumerate(scene.gateways.values()):
            crashed = gateway.state in _ALIVE and gateway.code is not None
            data: dict[str, Plain] = {
                "name": gateway.name,
                "place": position,
                "state": "failed" if crashed else gateway.state,
                "alive": gateway.state in _ALIVE and not crashed,
                "sees": gateway.living,
                "devices": [*sorted(gateway.devices)],
            }
            self.feed.put("member", gateway.name, data)
        down = {name for name, gateway in scene.gateways.items() if gateway.state not in _ALIVE}
        for (node, peer), up in self._links.items():
            if node in down and up:
                # A killed member never reports that its links went down, even after a restart.
                self._links[node, peer] = False
            alive = down.isdisjoint((node, peer))
            self.feed.put(
                "link", f"{node} {peer}", {"node": node, "peer": peer, "up": up and alive}
            )

    def _devices(self, scene: Scene) -> None:
        active_alarms = {
            alarm_key: limit
            for alarms in scene.raised.values()
            for alarm_key, limit in alarms.items()
        }
        # A limit is only reported when it is crossed, so remember it for the charts.
        self._limits.update(active_alarms)
        values: dict[str, list[Plain]] = {name: [] for name in scene.devices}
        for (device, mapping), series in scene.series.items():
            device_values = values.get(device)
            if device_values is not None and len(device_values) < _MAX_VALUES_PER_DEVICE:
                device_values.append(
                    {
                        "name": mapping[:80],
                        "unit": series.unit[:40],
                        "values": [finite(round(value, 4)) for value in series.values],
                        "limit": finite(self._limits.get((device, mapping))),
                        "alarm": (device, mapping) in active_alarms,
                    }
                )
        for position, name in enumerate(scene.devices):
            data: dict[str, Plain] = {
                "name": name,
                "place": position,
                "by": [*scene.holders(name)],
                "values": values[name],
                "alarms": [*sorted(mapping for device, mapping in active_alarms if device == name)],
            }
            self.feed.put("device", name, data)

    def count(self, counts: Mapping[str, int]) -> None:
        """Publish how often each event was emitted."""
        self.feed.put("counts", "", dict(sorted(counts.items())))


def _check(check: Check) -> Plain:
    return {"topic": check.topic, "text": check.text, "kept": check.passed}
