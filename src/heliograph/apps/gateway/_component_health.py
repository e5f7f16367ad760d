# SPDX-License-Identifier: Apache-2.0
"""Component health: tracks which parts of the gateway are failing while the rest keeps running."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from heliograph.apps.gateway._events import PART_FAILING, PART_RECOVERED, STATE_PART

Part = Literal["config", "health", "line", "mqtt", "page", "peer", "serve", "state", "store"]


@dataclass(frozen=True, slots=True)
class _Failure:
    failure: Exception
    since: int


class ComponentHealth:
    """Emits one event when a component fails, and another when it recovers."""

    def __init__(self, gateway: str) -> None:
        self._gateway = gateway
        self._failures: dict[tuple[Part, str], _Failure] = {}
        self._exported_counts: dict[Part, int] = {}

    def update(self, part: Part, failures: Mapping[str, Exception]) -> None:
        """Set a component's current failures, keyed by address, path or name. Empty if healthy."""
        for about, failure in failures.items():
            previous = self._failures.get((part, about))
            since = time.monotonic_ns() if previous is None else previous.since
            self._failures[part, about] = _Failure(failure, since)
            if previous is None:
                PART_FAILING.execute(
                    {},
                    {"gateway": self._gateway, "part": part, "about": about, "failure": failure},
                )
        for key in [key for key in self._failures if key[0] == part and key[1] not in failures]:
            recorded = self._failures.pop(key)
            PART_RECOVERED.execute(
                {"since_failing": time.monotonic_ns() - recorded.since},
                {"gateway": self._gateway, "part": part, "about": key[1]},
            )

        if self._exported_counts.get(part) != len(failures):
            self._exported_counts[part] = len(failures)
            STATE_PART.execute({"parts_failing": len(failures)}, {"part": part})

    def state(self) -> list[dict[str, Any]]:
        """Return the current failures as JSON-compatible data."""
        return [
            {
                "part": part,
                "about": about,
                "failure": str(recorded.failure) or type(recorded.failure).__name__,
            }
            for (part, about), recorded in self._failures.items()
        ]
