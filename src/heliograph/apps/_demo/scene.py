# SPDX-License-Identifier: Apache-2.0
"""Build the demo's state from the gateways' JSON log lines and telemetry."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any, Final

from heliograph.apps._demo.observations import (
    Broadcast,
    DeviceSeries,
    Failover,
    GatewayView,
    Observations,
)
from heliograph.apps.collect._model import NumberPoint
from heliograph.apps.collect._terminal_text import log_line
from heliograph.apps.collect._traces import FlushDelays, Trace, Traces
lazy from heliograph.apps.collect import Batch, Metric, Span

_HIDDEN_EVENT_PREFIXES: Final = (
    "partisan.socket.",
    "partisan.channel.",
    "partisan.membership.peer.channel.",
)


class Scene(Observations):
    """The demo's observations, updated from log lines and telemetry.

    Args:
        names: The gateway names.
        devices: The device names.
        receives_telemetry: Whether the built-in collector is used, rather than an external one.
    """

    # Redeclared because Pyright would otherwise infer non-optional types from the assignments here.
    retry: Trace | None
    broadcast: Broadcast | None
    failover: Failover | None
    was_shared: bool

    def __init__(
        self,
        names: Iterable[str],
        devices: Iterable[str],
        *,
        receives_telemetry: bool,
    ) -> None:
        super().__init__(names, devices, receives_telemetry=receives_telemetry)
        self._traces = Traces(FlushDelays(quiet=0.5))

    # -- Log lines --------------------------------------------------------------------------------

    def handle_log_line(self, name: str, line: Mapping[str, Any]) -> None:
        """Handle a log line of a gateway."""
        gateway = self.gateways[name]
        if line.get("kind") == "summary":
            gateway.summary = line["export"]
            return
        metadata = line.get("metadata", {})
        match line.get("event"):
            case "gateway.started":
                gateway.state = "running"
            case "gateway.stopped":
                gateway.state = "stopped"
            case "gateway.share":
                gateway.living = line["measurements"]["gateways_living"]
                if gateway.living == len(self.gateways):
                    self.met.add(name)
            case "gateway.device.taken":
                self._on_device_taken(gateway, metadata["device"], line["time"])
            case "gateway.device.given_up":
                self._on_device_released(gateway, metadata["device"], line["time"])
            case "gateway.alarm.raised":
                self.alarms[name].add((metadata["device"], metadata["told_by"]))
                self._broadcast(name, metadata, line["time"])
                limit = line["measurements"]["limit"]
                self.raised[name][metadata["device"], metadata["mapping"]] = limit
            case "gateway.alarm.cleared":
                self.raised[name].pop((metadata["device"], metadata["mapping"]), None)

    def _broadcast(self, name: str, metadata: Mapping[str, Any], at: float) -> None:
        device = metadata["device"]
        mapping = metadata["mapping"]
        root = metadata["told_by"]
        broadcast = self.broadcast
        # Lines from different gateways arrive in any order. A second report from the same gateway
        # belongs to a new alarm.
        if (
            broadcast is None
            or (broadcast.device, broadcast.mapping, broadcast.root) != (device, mapping, root)
            or name in broadcast.at
        ):
            self.broadcast = broadcast = Broadcast(device, mapping, root)
        broadcast.at[name] = at

    def _on_device_taken(self, gateway: GatewayView, device: str, at: float) -> None:
        gateway.devices.add(device)
        self._update_was_shared()
        failover = self.failover
        if failover is not None and device in failover.devices:
            if gateway.name != failover.victim:
                failover.taken.setdefault(device, at)
            elif failover.back:
                failover.returned.setdefault(device, at)

    def _on_device_released(self, gateway: GatewayView, device: str, at: float) -> None:
        gateway.devices.discard(device)
        self._update_was_shared()
        failover = self.failover
        if failover is not None and failover.back and device in failover.devices:
            failover.given_up.setdefault(device, at)

    def _update_was_shared(self) -> None:
        polling = [gateway for gateway in self.gateways.values() if gateway.devices]
        if len(polling) > 1 and all(len(self.holders(device)) == 1 for device in self.devices):
            self.was_shared = True

    def killed(self, name: str) -> None:
        """Record that a gateway was killed."""
        gateway = self.gateways[name]
        self.failover = Failover(name, frozenset(gateway.devices), time.time())
        gateway.state = "killed"
        gateway.devices = set()
        gateway.living = 0
        self.raised[name].clear()

    def returning(self) -> None:
        """Record that the killed gateway is restarting."""
        assert self.failover is not None, "a gateway must have been killed first"
        self.failover.back = True
        self.gateways[self.failover.victim].state = "returning"

    # -- Telemetry --------------------------------------------------------------------------------

    def take(self, batch: Batch, now: float) -> None:
        """Handle a batch of telemetry. `now` is the current `time.monotonic()`."""
        self.counts["spans"] += len(batch.spans)
        self.counts["metrics"] += sum(len(metric.points) for metric in batch.metrics)
        self.counts["logs"] += len(batch.logs)
        for span in batch.spans:
            self._record_sender("spans", span.name, span.source.resource)
            self._traces.add(span, now)
        for metric in batch.metrics:
            self._record_sender("metrics", metric.name, metric.source.resource)
            self._metric(metric)
        for log in batch.logs:
            self._record_sender("logs", log.event_name, log.source.resource)
            # Hide the dozens of socket and channel events, which duplicate the peer events.
            if not log.event_name.startswith(_HIDDEN_EVENT_PREFIXES):
                self.lines.append(log_line(log))

    def _record_sender(self, kind: str, name: str, resource: Mapping[str, Any]) -> None:
        self.names[kind].add(name)
        self.senders[kind].add(str(resource.get("service.instance.id", "")))

    def _metric(self, metric: Metric) -> None:
        if metric.name != "gateway.device.value":
            for point in metric.points:
                self.metrics[metric.name] = (metric, point)
            return
        sender = metric.source.resource.get("service.instance.id")
        for point in metric.points:
            device = str(point.attributes.get("gateway.device.name"))
            # A gateway that no longer polls the device still exports its last value.
            if not isinstance(point, NumberPoint) or sender not in self.holders(device):
                continue
            mapping = str(point.attributes.get("gateway.device.mapping"))
            unit = str(point.attributes.get("gateway.device.unit", ""))
            series = self.series.setdefault((device, mapping), DeviceSeries(unit))
            if point.value is not None:
                series.values.append(float(point.value))

    def due(self, now: float) -> None:
        """Handle the traces that seem to be complete."""
        for trace in self._traces.due(now):
            if is_retry(trace.spans):
                self.retry = trace
            self.latest.append(trace)

    def rest(self) -> None:
        """Handle all remaining traces."""
        self.due(float("inf"))


def is_retry(spans: Iterable[Span]) -> bool:
    """Return whether a trace has a failed request and its successful retry."""
    failed: set[str | None] = set()
    retried: set[str | None] = set()
    for span in spans:
        if span.name == "modboss.read_callback":
            if span.status == "error":
                failed.add(span.parent_id)
            elif span.attributes.get("modboss.attempt.number") != 1:
                retried.add(span.parent_id)
    return bool(failed & retried)
