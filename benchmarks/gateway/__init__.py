# SPDX-License-Identifier: Apache-2.0
"""Measure the gateway's CPU and memory use under load, and check that it keeps up.

`heliograph gateway` runs as a subprocess and polls 100 simulated Modbus TCP devices once per
second. Each device has 40 registers, and every value changes on every poll. The gateway exports
traces, metrics and logs over OTLP/HTTP, with the disk buffer enabled. After a 10-second warm-up, it
is measured for 30 seconds. It runs on uvloop if that is installed, as it is for `make bench`, and
the baseline runs on asyncio.

- CPU is the user and system time of the process, as a percentage of one core. The baseline
  (`baseline.py`) polls an identical set of devices at the same time. The ratio comes from this
  single run, so it has no IQR.
- Peak memory is the largest resident set size (RSS) in samples taken every five seconds.
- A poll is missed if the gateway skipped it, if it failed, or if its span was never received.
- Dropped telemetry is the number of items that the exporter reports as dropped at shutdown.

`load.py` implements the measurement.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import TYPE_CHECKING

from benchmarks.gateway.load import DEVICES, MAPPINGS, Load, measure
from benchmarks.gateway.watching import processor
from benchmarks.harness import Row

if TYPE_CHECKING:
    from benchmarks.harness import Effort

__all__ = ["DISTRIBUTIONS", "TITLE", "rows", "rows_of"]

TITLE = "Gateway"
DISTRIBUTIONS = ("pymodbus", "uvloop", "opentelemetry-sdk")

# The duration at full effort. It is long enough to measure CPU use, but not memory growth.
DURATION_S = 30.0


def rows_of(load: Load) -> Iterator[Row]:
    """Yield the result rows of a load test, each with its threshold."""
    case = f"polling {load.devices} devices x {MAPPINGS} registers at 1 Hz"
    ours, theirs = 100 * load.cpu_share, 100 * processor(load.baseline_samples)
    ratio = ours / theirs if theirs else inf
    baseline = "hand-written poller (pymodbus + OpenTelemetry SDK)"
    yield Row(f"{case}: CPU (% of one core)", ours, baseline, theirs, ratio, 0.75, "%")
    memory = max(each.memory for each in load.samples)
    yield Row(f"{case}: peak memory (RSS)", memory, None, None, None, 80, "MiB")
    yield Row(f"{case}: missed polls", load.missed, None, None, None, 0, "")
    yield Row(f"{case}: dropped telemetry items", load.dropped, None, None, None, 0, "")


def rows(effort: Effort) -> Iterator[Row]:
    """Run a short load test. Use `python -m benchmarks.gateway` for a longer one."""
    seconds = max(3.0, DURATION_S * effort.share)
    devices = max(1, round(DEVICES * effort.share))
    yield from rows_of(measure(seconds, devices=devices, baseline=True))
