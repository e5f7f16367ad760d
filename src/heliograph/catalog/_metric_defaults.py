# SPDX-License-Identifier: Apache-2.0
"""Default cardinality limit and histogram bucket boundaries."""

from __future__ import annotations

from typing import Final

CARDINALITY_LIMIT: Final = 2000
"""Maximum series per metric (OpenTelemetry's default). The rest share an overflow series."""

DEFAULT_BUCKETS: Final = (0, 5, 10, 25, 50, 75, 100, 250, 500, 750, 1000, 2500, 5000, 7500, 10000)
"""The OpenTelemetry specification's default boundaries, suited to durations in milliseconds."""

SECONDS: Final = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)
"""The boundaries that the semantic conventions recommend for durations in seconds."""

BYTES: Final = tuple(4**power for power in range(3, 14))
"""Boundaries for sizes in bytes: powers of four from 64 B to 64 MiB."""


def default_buckets(unit: str) -> tuple[float, ...]:
    """Return the default bucket boundaries for a histogram with this unit."""
    per_second = {"us": 1_000_000, "ns": 1_000_000_000}.get(unit)
    if per_second is not None:
        return tuple([round(bound * per_second) for bound in SECONDS])
    return {"s": SECONDS, "By": BYTES}.get(unit, DEFAULT_BUCKETS)
