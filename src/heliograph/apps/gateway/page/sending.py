# SPDX-License-Identifier: Apache-2.0
"""Where the values of a gateway go, and what waits for a collector or a broker that is away."""

from __future__ import annotations

import time
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from heliograph.apps.gateway.export_settings import settings

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from heliograph.apps.gateway.config.gateway_config import GatewayConfig
    from heliograph.apps.gateway.mqtt.publisher import Publisher

_LATE: Final = 10.0
"""Seconds that data may wait before they count as waiting, above what a batch takes."""
_KNOWN: Final = 60.0
"""Seconds of waiting data from which their rate is known well enough."""
_UNITS: Final = ((86400.0, "day"), (3600.0, "hour"), (60.0, "minute"))


class Sending:
    """Describes the collector and the broker.

    Args:
        config: What the gateway has started with.
        exports: Returns what has been exported, as `Gateway.exports` does.
        kept: Returns what waits on the disk, as `Kept.state` does.
        broker: Returns what publishes to the broker; None without one.
    """

    def __init__(
        self,
        config: GatewayConfig,
        exports: Callable[[], Mapping[str, Any]],
        kept: Callable[[], Mapping[str, Any]],
        broker: Callable[[], Publisher | None],
    ) -> None:
        self._config = config
        self._exports = exports
        self._kept = kept
        self._broker = broker
        self._away: dict[str, float] = {}
        """Where values go -> since when it has not taken them."""
        self._sent = 0
        """The most that was counted. The export takes back what it is going to send again."""

    def look(self) -> None:
        """Take note of what is away; to be called about once a second."""
        failures = {each["to"]: each["error"] for each in self._targets()}
        self._away = {to: self._away.get(to, time.time()) for to in failures if failures[to]}

    def state(self) -> list[dict[str, Any]]:
        """Describe them as plain data."""
        found = []
        for each in self._targets():
            since = self._away.get(each["to"], 0.0)
            found.append({**each, "away": round(1000 * since)})
        return found

    def _targets(self) -> Iterator[dict[str, Any]]:
        if exports := self._exports():
            yield {"to": "Collector", "address": self._collector, **self._exported(exports)}
        broker, mqtt = self._broker(), self._config.mqtt
        if broker is not None and mqtt is not None:
            yield {
                "to": "MQTT broker",
                "address": f"{'mqtts' if mqtt.encrypted else 'mqtt'}://{mqtt.host}:{mqtt.port}",
                "error": _said(broker.failure),
                "waiting": broker.missed.waiting,
                "sent": broker.sent,
                "lost": broker.missed.lost,
                "lost_more": broker.missed.lost_more,
                "kept": self._config.keep is not None,
                "noun": "reading",
                "earlier": broker.missed.earlier,
                "unkept": "the disk does not take them" if broker.missed.in_memory else "",
            }

    @cached_property
    def _collector(self) -> str:
        """The collector's address, without a path or a password."""
        destination = next(iter(settings(self._config).destinations.values()))
        if "://" not in destination.endpoint:
            return destination.shown
        found = urlsplit(destination.shown)
        return f"{found.scheme}://{found.netloc}"

    def _exported(self, exports: Mapping[str, Any]) -> dict[str, Any]:
        errors = [each.get("error") or "no answer" for each in exports.values() if each["away"]]
        self._sent = max(self._sent, sum(each["exported"] for each in exports.values()))
        found: dict[str, Any] = {
            "error": errors[0] if errors else "",
            # The export counts points, spans and log events, the gateway's own among them.
            "noun": "item",
            "sent": self._sent,
            "lost": sum(sum(each["dropped"].values()) for each in exports.values()),
            "kept": self._config.keep is not None,
        }
        if self._config.keep is None:
            return {**found, "waiting": sum(each["queued"] for each in exports.values())}
        kept = self._kept()
        signals = kept.get("waiting", {}).values()
        oldest = min((each["since"] for each in signals if "since" in each), default=time.time())
        waited = time.time() - oldest
        late = errors or waited > _LATE
        found["waiting"] = sum(each["items"] for each in signals) if late else 0
        found["unkept"] = kept.get("problem", "")
        size = sum(each["bytes"] for each in signals)
        if late and waited > _KNOWN and size:
            room = (kept["limit"] - size) / size * waited
            found["room"] = _in_words(min(room, self._config.keep.age - waited))
        return found


def _said(failure: Exception | None) -> str:
    """Give a failure in words. A time-out has none of its own."""
    if failure is None:
        return ""
    return getattr(failure, "strerror", None) or str(failure) or "no answer"


def _in_words(seconds: float) -> str:
    """Round a time down to its largest unit."""
    for length, unit in _UNITS:
        if (count := int(seconds / length)) > 0:
            return f"{count} {unit}{'s' * (count != 1)}"
    return "less than a minute"
