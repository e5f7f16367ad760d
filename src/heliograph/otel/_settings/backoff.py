# SPDX-License-Identifier: Apache-2.0
"""The delays between export attempts."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from heliograph._util.backoff import exponential_backoff
from heliograph._util.public_classes import set_module
from heliograph._util.randomness import rng
from heliograph._util.records import FrozenRecord

MAX_RETRY_AFTER_S: Final = 300.0
"""Upper limit on the retry delay that a collector can request."""


@set_module("heliograph.otel")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Backoff(FrozenRecord):
    """Exponential backoff between export attempts while the collector is unavailable.

    Attributes:
        initial_delay: Delay in seconds after the first failure. It doubles with each further one.
        max_delay: Maximum delay in seconds, before jitter. This determines how soon the exporter
            notices that the collector has recovered.
    """

    initial_delay: float = 0.5
    max_delay: float = 5.0

    def after(self, failures: int, asked: float | None = None) -> float:
        """Return the delay in seconds before the next attempt, with ±20% jitter.

        Args:
            failures: The number of consecutive failures.
            asked: The delay in seconds that the collector requested (`Retry-After`), if any. It is
                capped at five minutes and can only lengthen the backoff. Otherwise a value of 0, or
                a date that has passed by the local clock, would cause hundreds of retries a second.
        """
        delay = exponential_backoff(self.initial_delay, failures - 1, self.max_delay)
        delay *= rng.uniform(0.8, 1.2)
        return max(delay, min(asked or 0.0, MAX_RETRY_AFTER_S))
