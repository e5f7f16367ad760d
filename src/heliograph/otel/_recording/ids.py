# SPDX-License-Identifier: Apache-2.0
"""The default generator of trace IDs and span IDs."""

from time import time_ns
from typing import Final

from opentelemetry.sdk.trace.id_generator import RandomIdGenerator

from heliograph._util.randomness import rng
from heliograph.otel._process.forks import PROCESS_INITIALIZED, restart_after_fork

# Fibonacci hashing spreads the clock's low bits over the higher ones, which decide the sampling.
_CLOCK_MULTIPLIER: Final = 0x9E3779B97F4A7C15


class RandomIds(RandomIdGenerator):
    """Generates random IDs, and restarts the pipeline on first use in a forked child.

    The clock is mixed in, because the copies of a memory snapshot share the generator's state.
    """

    def generate_span_id(self) -> int:
        if not PROCESS_INITIALIZED[0]:
            restart_after_fork()
        return (rng.getrandbits(64) ^ time_ns()) or 1  # zero is invalid

    def generate_trace_id(self) -> int:
        if not PROCESS_INITIALIZED[0]:
            restart_after_fork()
        return (rng.getrandbits(128) ^ (time_ns() * _CLOCK_MULTIPLIER)) or 1
