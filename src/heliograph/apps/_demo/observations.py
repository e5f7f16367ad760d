# SPDX-License-Identifier: Apache-2.0
"""Data classes for what the demo observes about its gateways and their telemetry."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from heliograph.apps.collect._model import Point
from heliograph.apps.collect._terminal_text import Line
from heliograph.apps.collect._traces import Trace
lazy from heliograph.apps.collect import Metric
lazy from heliograph.apps.collect._intake import Refusal

POLL_INTERVAL_S: Final = 0.5
"""The polling interval for each device, in seconds."""

VALUES: Final[dict[str, str | None]] = {
    "temperature": "Cel",
    "pressure": "bar",
    "power": "kW",
    "running": None,
}
"""The values that each simulated device measures, with their units."""

_MAX_SERIES_VALUES: Final = 48
_MAX_LOG_LINES: Final = 40


def short_name(name: str) -> str:
    """Return a gateway's name without its host."""
    return name.partition("@")[0]


@dataclass(slots=True)
class GatewayView:
    """The observed state of one gateway."""

    name: str
    state: str = "starting"
    devices: set[str] = field(default_factory=set)
    living: int = 0
    """The number of live gateways that this one sees, including itself."""
    summary: Mapping[str, Any] | None = None
    code: int | None = None


@dataclass(slots=True)
class DeviceSeries:
    """The latest values of one measurement of a device."""

    unit: str
    values: deque[float] = field(default_factory=lambda: deque(maxlen=_MAX_SERIES_VALUES))


@dataclass(slots=True)
class Broadcast:
    """The propagation of an alarm from the gateway that polls the device to all others.

    Times are in seconds since the epoch.
    """

    device: str
    mapping: str
    root: str
    at: dict[str, float] = field(default_factory=dict)

    @property
    def hops(self) -> list[tuple[str, float]]:
        """The other gateways in the order they received the alarm, with the latency in seconds."""
        raised_at = self.at.get(self.root, min(self.at.values(), default=0.0))
        received = sorted((at, name) for name, at in self.at.items() if name != self.root)
        return [(name, max(0.0, at - raised_at)) for at, name in received]


@dataclass(slots=True)
class Failover:
    """The timeline of the failover and failback of the killed gateway's devices.

    Times are in seconds since the epoch.
    """

    victim: str
    devices: frozenset[str]
    at: float
    taken: dict[str, float] = field(default_factory=dict)
    """When another gateway took over each device."""
    given_up: dict[str, float] = field(default_factory=dict)
    """When that gateway released each device after the killed gateway restarted."""
    returned: dict[str, float] = field(default_factory=dict)
    """When the restarted gateway resumed polling each device."""
    back: bool = False
    """Whether the killed gateway has been restarted."""

    @property
    def over(self) -> bool:
        """Whether other gateways have taken over all of the devices."""
        return self.taken.keys() == self.devices

    @property
    def ended(self) -> bool:
        """Whether the restarted gateway has all of its devices again."""
        return self.returned.keys() == self.devices

    @property
    def took(self) -> float:
        """Seconds from the kill until the last device was taken over."""
        return max(self.taken.values(), default=self.at) - self.at

    @property
    def overlap(self) -> float:
        """The longest time that two gateways polled one device, in seconds; negative for a gap."""
        return max(
            (self.given_up.get(name, float("inf")) - at for name, at in self.returned.items()),
            default=float("inf"),
        )


class Observations:
    """All observations so far.

    Args:
        receives_telemetry: Whether the built-in collector is used, rather than an external one.

    Attributes:
        series: The recent values, by device and mapping.
        retry: The trace of a failed request and its successful retry.
        latest: The most recent traces.
        lines: The most recent log events, formatted for the terminal.
        senders: The gateways from which each kind of telemetry has arrived.
        alarms: The alarms that each gateway has ever raised, as the device and the gateway that
            polled it.
        raised: The limits of each gateway's active alarms, by device and mapping.
        met: The gateways that have seen all others.
        was_shared: Whether several gateways have ever polled the devices, exactly one for each.
    """

    gateways: dict[str, GatewayView]
    devices: tuple[str, ...]

    def __init__(
        self, names: Iterable[str], devices: Iterable[str], *, receives_telemetry: bool
    ) -> None:
        self.gateways = {name: GatewayView(name) for name in names}
        self.devices = tuple(devices)
        self.receives_telemetry = receives_telemetry
        self.series: dict[tuple[str, str], DeviceSeries] = {}
        self.retry: Trace | None = None
        self.latest: deque[Trace] = deque(maxlen=4)
        self.metrics: dict[str, tuple[Metric, Point]] = {}
        self.lines: deque[Line] = deque(maxlen=_MAX_LOG_LINES)
        self.counts: Counter[str] = Counter()
        self.names: dict[str, set[str]] = {"spans": set(), "metrics": set(), "logs": set()}
        self.senders: dict[str, set[str]] = {"spans": set(), "metrics": set(), "logs": set()}
        self.alarms: dict[str, set[tuple[str, str]]] = {name: set() for name in self.gateways}
        self.raised: dict[str, dict[tuple[str, str], float]] = {name: {} for name in self.gateways}
        self.broadcast: Broadcast | None = None
        self.failover: Failover | None = None
        self.refusals: list[Refusal] = []
        self.met: set[str] = set()
        self.was_shared: bool = False

    def holders(self, device: str) -> list[str]:
        """Return the gateways that poll a device."""
        return [gateway.name for gateway in self.gateways.values() if device in gateway.devices]

    @property
    def shared(self) -> bool:
        """Whether the cluster has formed and exactly one gateway polls each device."""
        return len(self.met) == len(self.gateways) and all(
            len(self.holders(device)) == 1 for device in self.devices
        )
