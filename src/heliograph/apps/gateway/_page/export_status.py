# SPDX-License-Identifier: Apache-2.0
"""Export status for the page: the availability and backlog of the collector and the MQTT broker."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import Any, Final
from urllib.parse import urlsplit

from heliograph._util.formatting import format_duration
from heliograph._util.hosts import format_address
from heliograph.apps.gateway._export_settings import settings
lazy from heliograph.apps.gateway._config.gateway_config import GatewayConfig
lazy from heliograph.apps.gateway._mqtt.publisher import Publisher

_BACKLOG_THRESHOLD_S: Final = 10.0
"""The age at which buffered data counts as a backlog, chosen to exceed the normal batch delay."""
_MIN_ESTIMATE_WINDOW_S: Final = 60.0
"""How old a backlog must be before its growth rate is used to estimate the remaining capacity."""


class ExportStatusReporter:
    """Reports the status of the collector and the MQTT broker.

    Args:
        config: The configuration with which the gateway started.
        exports: Returns the export statistics, like `Gateway.exports`.
        buffer_state: Returns the state of the disk buffer.
        broker: Returns the MQTT publisher, or None if there is none.
    """

    def __init__(
        self,
        config: GatewayConfig,
        exports: Callable[[], Mapping[str, Any]],
        buffer_state: Callable[[], Mapping[str, Any]],
        broker: Callable[[], Publisher | None],
    ) -> None:
        self._config = config
        self._exports = exports
        self._buffer_state = buffer_state
        self._broker = broker
        self._unavailable_since: dict[str, float] = {}
        """The time since which each failing destination has been unavailable."""
        self._sent = 0
        """The highest exported count so far. The exporter lowers its count when it resends data."""

    def poll_state(self) -> None:
        """Record which destinations are unavailable. Call this about once per second."""
        failures = {target["to"]: target["error"] for target in self._targets()}
        self._unavailable_since = {
            name: self._unavailable_since.get(name, time.time())
            for name in failures
            if failures[name]
        }

    def state(self) -> list[dict[str, Any]]:
        """Return the status of each destination as JSON-compatible data."""
        rows = []
        for target in self._targets():
            since = self._unavailable_since.get(target["to"], 0.0)
            rows.append({**target, "away": round(1000 * since)})
        return rows

    def _targets(self) -> Iterator[dict[str, Any]]:
        if exports := self._exports():
            yield {"to": "Collector", "address": self._collector, **self._export_summary(exports)}
        broker = self._broker()
        mqtt = self._config.mqtt
        if broker is not None and mqtt is not None:
            scheme = "mqtts" if mqtt.encrypted else "mqtt"
            yield {
                "to": "MQTT broker",
                "address": f"{scheme}://{format_address(mqtt.host, mqtt.port)}",
                "error": _describe_failure(broker.failure),
                "waiting": broker.missed.waiting,
                "sent": broker.sent,
                "lost": broker.missed.lost,
                "lost_more": broker.missed.lost_previous_run,
                "kept": self._config.disk_buffer is not None,
                "noun": "reading",
                "earlier": broker.missed.has_previous_run,
                "unkept": "they cannot be written to disk" if broker.missed.in_memory else "",
            }

    @cached_property
    def _collector(self) -> str:
        """The collector's address, without a path or a password."""
        destination = next(iter(settings(self._config, strict=False).destinations.values()))
        if "://" not in destination.endpoint:
            return destination.shown
        url = urlsplit(destination.shown)
        return f"{url.scheme}://{url.netloc}"

    def _export_summary(self, exports: Mapping[str, Any]) -> dict[str, Any]:
        errors = [
            signal.get("error") or "no response"
            for signal in exports.values()
            if signal["unavailable"]
        ]
        self._sent = max(self._sent, sum(signal["exported"] for signal in exports.values()))
        summary: dict[str, Any] = {
            "error": errors[0] if errors else "",
            # Items are metric points, spans and log records, including the gateway's own.
            "noun": "item",
            "sent": self._sent,
            "lost": sum(sum(signal["dropped"].values()) for signal in exports.values()),
            "kept": self._config.disk_buffer is not None,
        }
        if self._config.disk_buffer is None:
            return {**summary, "waiting": sum(signal["queued"] for signal in exports.values())}
        buffer = self._buffer_state()
        signals = buffer.get("waiting", {}).values()
        oldest = min(
            (signal["since"] for signal in signals if "since" in signal), default=time.time()
        )
        backlog_age_s = time.time() - oldest
        has_backlog = errors or backlog_age_s > _BACKLOG_THRESHOLD_S
        summary["waiting"] = sum(signal["items"] for signal in signals) if has_backlog else 0
        summary["unkept"] = buffer.get("problem", "")
        size = sum(signal["bytes"] for signal in signals)
        if has_backlog and backlog_age_s > _MIN_ESTIMATE_WINDOW_S and size:
            remaining_s = (buffer["limit"] - size) / size * backlog_age_s
            remaining_s = min(remaining_s, self._config.disk_buffer.age - backlog_age_s)
            summary["room"] = (
                format_duration(remaining_s * 1e9) if remaining_s >= 60 else "less than a minute"
            )
        return summary


def _describe_failure(failure: Exception | None) -> str:
    """Describe a failure, with a fallback for timeouts, which have no message."""
    if failure is None:
        return ""
    return getattr(failure, "strerror", None) or str(failure) or "no response"
