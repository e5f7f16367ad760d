# SPDX-License-Identifier: Apache-2.0
"""Exponential reconnect backoff with jitter, and the matching growth of the handshake timeout."""

from __future__ import annotations

from typing import Final
lazy from random import Random

from heliograph._util.backoff import exponential_backoff
from heliograph.partisan._protocol.config import ProtocolConfig

_MAX_TIMEOUT_DOUBLINGS: Final = 2
"""Maximum number of times that the handshake timeout doubles."""


def reconnect_delay(failures: int, downs: int, config: ProtocolConfig, random: Random) -> int:
    """Return the reconnect delay in nanoseconds, which doubles per failure up to a limit.

    With `flap_damping`, it also doubles for each recent disconnection. Jitter prevents many nodes
    from reconnecting at the same moment.
    """
    doublings = failures + (downs if config.flap_damping else 0)
    wait = int(exponential_backoff(config.backoff_initial, doublings, config.backoff_limit))
    return wait - int(wait * config.backoff_jitter * random.random())


def handshake_timeout_factor(failures: int) -> int:
    """Return the multiplier for the next handshake timeout.

    With a fixed timeout, a node on an overloaded host might never complete a handshake.
    """
    return 1 << min(failures, _MAX_TIMEOUT_DOUBLINGS)
