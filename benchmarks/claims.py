# SPDX-License-Identifier: Apache-2.0
"""Decide which rows make a claim, and whether it holds.

A claim is a limit on the ratio of heliograph's time to that of a peer that does the same work. The
limit is 1, meaning "no slower", unless the row's goal concedes more. A tighter limit would only
hold on some machines, so it remains a goal.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

# The other baselines do less work, like raw pymodbus, or are heliograph under other conditions.
PEERS = (
    "blinker",
    "erlang_py",
    "erlpack",
    "hand-written OpenTelemetry",
    "hand-written SDK",
    "logfire",
    "NATS",
    "OpenTelemetry SDK, manual setup",
    "opentelemetry-instrument",
    "prometheus_client",
    "pyzmq",
    "raw pymodbus with hand-written OpenTelemetry",
    "SDK Logger.emit()",
    "SDK with BatchSpanProcessor",
    "sentry-sdk",
)
"""The prefixes of the peers' names."""


class Outcome(StrEnum):
    """The result of checking a claim."""

    MET = "met"
    MISSED = "missed"
    UNCHECKED = "couldn't check"


def claim_limit(baseline: str | None, goal: float | None) -> float | None:
    """Return the limit for a time ratio, or `None` if nothing is claimed."""
    if goal is None or baseline is None or not baseline.startswith(PEERS):
        return None
    return max(1.0, goal)


def check_claim(limit: float, quartiles: Sequence[float] | None) -> Outcome:
    """Compare a limit with the first and third quartile of the rounds' ratios."""
    if quartiles is None:
        return Outcome.UNCHECKED
    first, third = quartiles
    if first > limit:
        return Outcome.MISSED
    return Outcome.MET if third <= limit else Outcome.UNCHECKED
