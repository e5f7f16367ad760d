# SPDX-License-Identifier: Apache-2.0
"""The measured setups, and their thresholds."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

DEAD_COUNTS = (1, 3, 8)
TRANSPORTS = ("tcp", "rtu")
MIN_POLLS = dict.fromkeys(DEAD_COUNTS, 85)
MAX_DELAY_S = 15


@dataclass(frozen=True)
class Case:
    """A way to use the line.

    Attributes:
        min_polls: The percentage of their polls that healthy units must get at night, by the
            number of dead units.
        max_delay_s: The limit for a watchdog's longest gap, and for the delay of `safe`.
        device_keys: Additional keys for each device in the gateway file.
    """

    title: str
    min_polls: Mapping[int, int] = field(default_factory=dict)
    max_delay_s: int | None = MAX_DELAY_S
    dead_counts: tuple[int, ...] = DEAD_COUNTS
    uses_gateway: bool = True
    poll_interval_s: float = 1
    has_slow_groups: bool = False
    has_proxy_readers: bool = False
    has_expired_leases: bool = False
    converter_timeout_s: float | None = None
    device_keys: Mapping[str, object] = field(default_factory=dict)


CASES = {
    "library": Case("library", MIN_POLLS, max_delay_s=None, uses_gateway=False),
    "gateway": Case("gateway", MIN_POLLS, dead_counts=(0, *DEAD_COUNTS)),
    "groups": Case("three groups per device (1 s, 1 min, 1 h)", MIN_POLLS, has_slow_groups=True),
    "proxy": Case(
        "a proxy client reads each dead unit", MIN_POLLS, max_delay_s=None, has_proxy_readers=True
    ),
    "leases": Case(
        "each dead unit has an expired lease", {1: 80}, max_delay_s=None, has_expired_leases=True
    ),
    "converter": Case("a converter sends exception 11 after 1 s", converter_timeout_s=1),
    "short-timeout": Case(
        "`timeout: 0.5` and `attempts: 1`", device_keys={"timeout": 0.5, "attempts": 1}
    ),
    "slow-polls": Case("`every: 10`", poll_interval_s=10),
}
