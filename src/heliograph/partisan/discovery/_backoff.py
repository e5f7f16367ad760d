# SPDX-License-Identifier: Apache-2.0
"""Discovery settings, and the polling schedule: exponential backoff with jitter."""

from __future__ import annotations

import math
from dataclasses import dataclass
lazy from random import Random

from heliograph._util.backoff import exponential_backoff
from heliograph._util.public_classes import set_module
from heliograph.partisan._limits import Seconds, store_as_seconds


@set_module("heliograph.partisan.discovery")
@dataclass(frozen=True, slots=True)
class DiscoveryConfig:
    """Polling schedule and limits for discovery.

    Each duration is passed as a `timedelta` or in seconds, and stored in seconds.

    Raises:
        ValueError: A value is out of range.
    """

    interval: Seconds = 60.0
    """Delay between polls of a source after a success; Partisan's `polling_interval`."""
    backoff: Seconds = 1.0
    """Initial delay after a poll that failed or found an unreachable node. It doubles with each
    failure, up to `interval`. Erlang's Partisan has no backoff."""
    jitter: float = 0.2
    """Maximum fraction, from 0 to 1, by which delays are randomly shortened to spread out polls."""
    timeout: Seconds = 5.0
    """Timeout for each poll, each query for a node's name, and each join; Partisan's `timeout`."""
    max_addresses: int = 1_024
    """Maximum number of addresses used per poll. A larger result is sampled at random."""
    concurrency: int = 8
    """Maximum number of nodes queried for their names concurrently. Joins are sequential."""

    def __post_init__(self) -> None:
        store_as_seconds(self, "interval", "backoff", "timeout")
        for name in ("interval", "backoff", "timeout", "max_addresses", "concurrency"):
            value = getattr(self, name)
            if not value > 0:
                raise ValueError(f"DiscoveryConfig.{name} is {value}; it must be positive")
        for name in ("max_addresses", "concurrency"):
            value = getattr(self, name)
            if isinstance(value, float) and value != math.inf:  # as from `1e3` or a division
                object.__setattr__(self, name, math.ceil(value))
        if not 0 <= self.jitter <= 1:
            raise ValueError(f"DiscoveryConfig.jitter is {self.jitter}; it must be from 0 to 1")


class PollSchedule:
    """Computes the delays between polls of one source."""

    def __init__(self, config: DiscoveryConfig, random: Random) -> None:
        self._config = config
        self._random = random
        self._failed_polls = 0

    def next_delay(self, *, succeeded: bool) -> float:
        """Return the seconds until the next poll.

        A poll has succeeded if the source responded and this node knows every node that it listed.
        """
        config = self._config
        if succeeded:
            self._failed_polls = 0
            delay = config.interval
        else:
            delay = exponential_backoff(config.backoff, self._failed_polls, config.interval)
            self._failed_polls += 1
        return delay * (1 - config.jitter * self._random.random())
